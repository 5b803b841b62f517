//! Resources of this process, from `/proc`. Values that the kernel does not report are `None`. Reading them never
//! blocks on a disk.

use std::fs;
use std::path::Path;

/// The unit of processor time in `/proc`, in ticks per second. Linux reports it in this unit on all machines.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resident memory, in bytes.
pub(crate) fn memory_used() -> Option<u64> {
    kilobytes_of(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Processor time, in seconds.
pub(crate) fn cpu_used() -> Option<f64> {
    cpu_seconds(&fs::read_to_string("/proc/self/stat").ok()?)
}

/// Open files and sockets.
pub(crate) fn files_open() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

/// Seconds since the process was started.
pub(crate) fn uptime() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let uptime = fs::read_to_string("/proc/uptime").ok()?;
    uptime_seconds(&stat, &uptime)
}

/// The memory that the process can use, in bytes: the machine's, or less if its control groups have a limit.
pub(crate) fn memory_limit() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let group = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let of_groups = group_limit(Path::new("/sys/fs/cgroup"), group);
    let of_machine =
        fs::read_to_string("/proc/meminfo").ok().and_then(|text| kilobytes_of(&text, "MemTotal:"));
    [of_groups, of_machine].into_iter().flatten().min()
}

/// The lowest memory limit of a control group and its parents, whose directories are below `root`. In a container,
/// `root` can be the directory of the process's own group. `group` is then a path of the host, which does not exist
/// there.
fn group_limit(root: &Path, group: &str) -> Option<u64> {
    let limit =
        |group: &Path| fs::read_to_string(root.join(group).join("memory.max")).ok()?.trim().parse().ok();
    Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit).min()
}

/// The limit on open files; `None` without one.
pub(crate) fn files_limit() -> Option<u64> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

fn kilobytes_of(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// The fields of `/proc/self/stat` from the third on. The second is a name, which may contain anything and ends with
/// the last bracket.
fn stat_fields(stat: &str) -> Option<Vec<&str>> {
    Some(stat.rsplit_once(')')?.1.split_whitespace().collect())
}

fn cpu_seconds(stat: &str) -> Option<f64> {
    let fields = stat_fields(stat)?;
    let ticks = |at: usize| fields.get(at)?.parse::<f64>().ok();
    // Fields 14 and 15 of proc(5): user and system.
    Some((ticks(11)? + ticks(12)?) / TICKS_PER_SECOND)
}

fn uptime_seconds(stat: &str, uptime: &str) -> Option<f64> {
    let since_boot: f64 = uptime.split_whitespace().next()?.parse().ok()?;
    // Field 22: when it started.
    let started: f64 = stat_fields(stat)?.get(19)?.parse().ok()?;
    Some((since_boot - started / TICKS_PER_SECOND).max(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_of_this_process_are_known() {
        assert!(memory_used().is_some_and(|bytes| bytes > 100_000));
        assert!(files_open().is_some_and(|files| files > 2));
        assert!(cpu_used().is_some() && uptime().is_some());
        assert!(memory_limit() > memory_used());
    }

    #[test]
    fn lowest_limit_of_all_control_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        let service = root.path().join("system.slice/varve.service");
        fs::create_dir_all(&service).unwrap();
        fs::write(service.join("memory.max"), "max\n").unwrap();
        let limit = |group| group_limit(root.path(), group);
        assert_eq!(limit("/system.slice/varve.service"), None);
        fs::write(root.path().join("system.slice/memory.max"), "2000\n").unwrap();
        assert_eq!(limit("/system.slice/varve.service"), Some(2000));
        fs::write(service.join("memory.max"), "3000\n").unwrap();
        assert_eq!(limit("/system.slice/varve.service"), Some(2000));
        // The group of a container is the root.
        fs::write(root.path().join("memory.max"), "1000\n").unwrap();
        assert_eq!([limit("/"), limit("/docker/1"), limit("")], [Some(1000); 3]);
    }

    #[test]
    fn process_name_may_contain_brackets_and_blanks() {
        let stat = "7 (a) b (c)) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 4 0 1000 1 1";
        assert_eq!(cpu_seconds(stat), Some(3.0));
        assert_eq!(uptime_seconds(stat, "25.5 10.0\n"), Some(15.5));
        assert_eq!(cpu_seconds(""), None);
    }
}
