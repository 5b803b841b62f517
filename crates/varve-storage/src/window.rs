//! [`Window`]: reads a file sequentially, with read-ahead.

use bytes::Bytes;
use std::io;
use varve_env::disk::{DiskFile, is_disk_failure};

/// Default number of bytes to read ahead.
const READ_AHEAD_BYTES: usize = 1024 * 1024;

/// A part of a file in memory that moves with the reader. Returned slices share its memory.
pub(crate) struct Window<'a> {
    file: &'a dyn DiskFile,
    /// The window never reads at or after this position.
    end: u64,
    read_ahead_bytes: usize,
    start: u64,
    buffer: Bytes,
}

impl<'a> Window<'a> {
    /// Creates a window on a file up to `end`.
    pub(crate) fn new(file: &'a dyn DiskFile, end: u64) -> Self {
        Self { file, end, read_ahead_bytes: READ_AHEAD_BYTES, start: 0, buffer: Bytes::new() }
    }

    /// Sets the number of bytes to read ahead.
    pub(crate) fn with_read_ahead(self, bytes: usize) -> Self {
        Self { read_ahead_bytes: bytes, ..self }
    }

    /// Returns `len` bytes at `position`; `None` if the file or the window ends before.
    pub(crate) fn get(&mut self, position: u64, len: usize) -> io::Result<Option<Bytes>> {
        if position.checked_add(len as u64).is_none_or(|until| until > self.end) {
            return Ok(None);
        }
        if !self.holds(position, len) {
            self.load(position, len, len.max(self.read_ahead_bytes))?;
        }
        if !self.holds(position, len) {
            return Ok(None);
        }
        let at = (position - self.start) as usize;
        Ok(Some(self.buffer.slice(at..at + len)))
    }

    /// Returns the bytes in memory from `position` on, reading if there are none. Empty at the end.
    pub(crate) fn rest(&mut self, position: u64) -> io::Result<Bytes> {
        if !self.holds(position, 1) && position < self.end {
            self.load(position, 1, self.read_ahead_bytes)?;
        }
        if !self.holds(position, 1) {
            return Ok(Bytes::new());
        }
        Ok(self.buffer.slice((position - self.start) as usize..))
    }

    /// The bytes in memory.
    pub(crate) fn len_bytes(&self) -> usize {
        self.buffer.len()
    }

    fn holds(&self, position: u64, len: usize) -> bool {
        position >= self.start && position + len as u64 <= self.start + self.buffer.len() as u64
    }

    /// Reads `len` bytes, of which the first `needed` ones are needed now.
    fn load(&mut self, position: u64, needed: usize, len: usize) -> io::Result<()> {
        let len = len.min(usize::try_from(self.end - position).unwrap_or(usize::MAX));
        let mut buffer = vec![0; len];
        let mut filled = 0;
        let mut has_retried = false;
        while filled < len {
            match self.file.read_at(&mut buffer[filled..], position + filled as u64) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                // The next read reports the error, if it needs these bytes.
                Err(_) if filled >= needed => break,
                // After a short outage of the disk, nothing is damaged.
                Err(e) if is_disk_failure(&e) && !has_retried => has_retried = true,
                Err(e) => return Err(e),
            }
        }
        buffer.truncate(filled);
        self.start = position;
        self.buffer = buffer.into();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::IoSlice;
    use std::path::Path;
    use varve_env::disk::{Disk, FaultyDisk, OpenMode};

    #[test]
    fn returns_only_bytes_within_the_file_and_the_window() {
        let disk = FaultyDisk::new(3);
        let file = disk.open(Path::new("f"), OpenMode::CreateNew).unwrap();
        let content: Vec<u8> = (0..=255).collect();
        file.write_all_at(&mut [IoSlice::new(&content)], 0).unwrap();
        disk.set_short_io(true);
        let mut window = Window::new(&*file, 1000).with_read_ahead(16);
        assert_eq!(window.get(10, 4).unwrap().unwrap(), content[10..14]);
        assert_eq!(window.get(12, 100).unwrap().unwrap(), content[12..112]);
        assert_eq!(window.get(5, 1).unwrap().unwrap(), content[5..6]);
        assert_eq!(window.get(250, 7).unwrap(), None);
        assert_eq!(window.rest(250).unwrap(), content[250..]);
        assert!(window.rest(256).unwrap().is_empty());
        assert_eq!(Window::new(&*file, 20).get(15, 6).unwrap(), None);
        assert_eq!(window.get(u64::MAX, 2).unwrap(), None);
    }

    #[test]
    fn unreadable_bytes_do_not_hide_those_before_them() {
        let disk = FaultyDisk::new(3);
        let file = disk.open(Path::new("f"), OpenMode::CreateNew).unwrap();
        let content: Vec<u8> = (0..100).collect();
        file.write_all_at(&mut [IoSlice::new(&content)], 0).unwrap();
        disk.make_unreadable_at(Path::new("f"), 50..60).unwrap();
        let mut window = Window::new(&*file, 100);
        assert_eq!(window.get(10, 40).unwrap().unwrap(), content[10..50]);
        assert!(window.get(40, 11).is_err());
        assert_eq!(window.get(60, 40).unwrap().unwrap(), content[60..]);
    }
}
