//! The overview: the health and the activity of the cluster.

use crate::display::text::{human_bytes, plural};
use futures::future::join;
use maud::{Markup, Render, html};
use varve_api::v1::{GetClusterHealthResponse, Server, ServerState};

use super::{rounded, time};
use crate::activity::Activity;
use crate::chart::chart;
use crate::http::{Answer, Console};
use crate::view::Column::{Name, Number, Text};
use crate::view::{Heading, Page, Problem, Severity, Tab, Visible, command, or_dash, sentence, state, table};

/// Problems that are listed.
const PROBLEMS_MAX: usize = 20;

pub(crate) async fn page(console: &Console) -> Result<Answer, Problem> {
    let client = console.client();
    let servers = client.unstable().servers().await.map_err(|error| {
        let advice = "No server of the cluster answers. Start the servers, or check the network.";
        Problem::from(error).advice(advice)
    });
    let servers = servers?.servers;
    let (health, activity) =
        join(client.unstable().cluster_health(), Activity::read(client, &servers, "")).await;
    let health = health.map_err(Problem::from);
    let (activity, metrics_problem) = match activity {
        Ok(activity) => (activity, None),
        Err(problem) => (Activity::default(), Some(problem)),
    };
    let is_empty = health.as_ref().is_ok_and(|health| health.partitions == 0);
    let content = html! {
        div #status data-live aria-live="polite" { (health_markup(&health, &servers)) }
        section #activity .columns data-live {
            @if let Some(problem) = &metrics_problem {
                (problem)
            } @else {
                (chart("Records per second", &activity.records(), rounded))
                (chart("Time to commit", &activity.latency(), time))
                @if activity.is_partial(&servers) {
                    p .hint.wide { "The charts lack what a server did before it was stopped or restarted." }
                }
            }
        }
        @if is_empty {
            section .card.empty {
                h2 { "There are no topics yet" }
                p { "A topic is a named log of records. Create one here, or append the lines of a file in a terminal." }
                @if console.is_private() { p { a .button.main href="/create-topic" { "Create a topic" } } }
                (command(console, &["produce", "events", "/etc/services"]))
            }
        }
        section #servers data-live { (server_table(&servers, &activity)) }
    };
    Ok(Answer::Page(Page::new(Tab::Overview, "Overview", content)))
}

fn health_markup(health: &Result<GetClusterHealthResponse, Problem>, servers: &[Server]) -> Markup {
    let health = match health {
        Ok(health) => health,
        Err(problem) => {
            let alive = servers.iter().filter(|server| server.alive).count();
            let title = if alive == servers.len() {
                state(Severity::Good, "All servers are up")
            } else {
                state(Severity::Bad, &format!("{alive} of {} servers are up", servers.len()))
            };
            let summary = html! { "The state of the replicas is unknown." };
            return html! { (Heading { above: None, title, summary, actions: html! {} }) (problem) };
        }
    };
    let is_usable = health.leaderless_partitions == 0 && health.full_servers.is_empty();
    let (title, summary) = if health.healthy {
        let summary = match (servers.len(), health.partitions) {
            (1, _) => {
                "Its only server is up. With three servers, the cluster survives the loss of one.".to_owned()
            }
            (count, 0) => format!("All {count} servers are up."),
            (count, partitions) => {
                let partitions = plural(partitions as usize, "partition");
                format!("All {count} servers are up, and no replica of the {partitions} is missing.")
            }
        };
        (state(Severity::Good, "The cluster is healthy"), summary)
    } else {
        let mut findings = findings(health, servers);
        let title = findings.remove(0);
        findings.insert(0, effect_on_clients(health));
        (state(if is_usable { Severity::Warn } else { Severity::Bad }, &title), findings.join(". ") + ".")
    };
    html! {
        (Heading { above: None, title, summary: html! { (summary) }, actions: html! {} })
        @if !health.problems.is_empty() {
            div .note.warn[is_usable].bad[!is_usable] {
                @for line in advice(health, servers) { p { (line) } }
                details {
                    summary { (plural(health.problems.len(), "problem")) }
                    (list(&health.problems))
                }
            }
        }
        @if !health.warnings.is_empty() { div .note.warn { (list(&health.warnings)) } }
    }
}

/// The ids of the servers that are down. `dead_servers` also contains lost servers, which have joined again with a new
/// id.
fn down_servers(health: &GetClusterHealthResponse, servers: &[Server]) -> Vec<u64> {
    let is_lost =
        |id: u64| servers.iter().any(|server| server.id == id && server.state() == ServerState::Lost);
    health.dead_servers.iter().copied().filter(|id| !is_lost(*id)).collect()
}

/// The problems of the cluster: causes first, then their consequences. Never empty.
fn findings(health: &GetClusterHealthResponse, servers: &[Server]) -> Vec<String> {
    let name = |id: &u64| {
        let server = servers.iter().find(|server| server.id == *id);
        server.map_or_else(|| id.to_string(), |server| server.name.clone())
    };
    let mut findings = Vec::new();
    match down_servers(health, servers).as_slice() {
        [] => {}
        [one] => findings.push(format!("Server {} is down", name(one))),
        [one, other] => findings.push(format!("Servers {} and {} are down", name(one), name(other))),
        many => findings.push(format!("{} of {} servers are down", many.len(), servers.len())),
    }
    let lost = servers.iter().filter(|server| server.state() == ServerState::Lost);
    findings.extend(lost.map(|server| format!("Server {} lost its data", server.name)));
    findings.extend(health.full_servers.iter().map(|id| format!("The disk of server {} is full", name(id))));
    if health.controller_leader.is_none() {
        findings.push("The controller has no leader".to_owned());
    }
    if findings.is_empty() && health.leaderless_partitions > 0 {
        findings.push(format!("There is no leader for {}", share(health.leaderless_partitions, health)));
    }
    let replicas = [
        (health.unopened_replicas, "could not be opened"),
        (health.damaged_replicas, "had damaged files"),
        (health.lagging_replicas, "cannot keep up"),
    ];
    let replicas = replicas.into_iter().filter(|(count, _)| *count > 0);
    findings.extend(replicas.map(|(count, what)| format!("{} {what}", plural(count as usize, "replica"))));
    if health.under_replicated_partitions > 0 {
        let partitions = share(health.under_replicated_partitions, health);
        findings.push(format!("Too few replicas are up for {partitions}"));
    }
    if findings.is_empty() {
        let problem = health.problems.first().map(|problem| sentence(problem));
        findings.push(problem.unwrap_or_else(|| "The cluster has a problem".to_owned()));
    }
    findings
}

fn effect_on_clients(health: &GetClusterHealthResponse) -> String {
    match (health.leaderless_partitions, health.full_servers.is_empty()) {
        (0, true) => "Clients can produce and consume".to_owned(),
        (0, false) => "Clients cannot produce to partitions whose leader has a full disk".to_owned(),
        (count, _) => format!("Clients cannot produce to {}", share(count, health)),
    }
}

/// A part of all partitions: `3 of 13 partitions`.
fn share(count: u32, health: &GetClusterHealthResponse) -> String {
    format!("{count} of {}", plural(health.partitions as usize, "partition"))
}

fn list(lines: &[String]) -> Markup {
    html! {
        ul {
            @for line in lines.iter().take(PROBLEMS_MAX) { li { (Visible(line)) } }
            @if lines.len() > PROBLEMS_MAX { li { "and " (lines.len() - PROBLEMS_MAX) " more" } }
        }
    }
}

/// What an operator can do about the problems of a cluster, the most urgent first.
fn advice(health: &GetClusterHealthResponse, servers: &[Server]) -> Vec<&'static str> {
    let is_server_down = !down_servers(health, servers).is_empty();
    let advice = [
        (
            health.controller_leader.is_none(),
            "Start servers until most of them run. Until then, topics and settings cannot be changed.",
        ),
        (
            is_server_down,
            "Start the servers that are down. If one does not return, its replicas are copied to other servers after the time in \
             replacement-delay, 10 minutes by default.",
        ),
        (
            !health.full_servers.is_empty(),
            "Free space on the full disks, or lower the retention of large topics. The servers then accept records again.",
        ),
        (
            health.leaderless_partitions > 0 && !is_server_down,
            "Wait a few seconds: the replicas elect a leader. If that lasts, check the network between the servers.",
        ),
        (
            health.unopened_replicas > 0,
            "Read the log of the server whose replicas cannot be opened, and check its disk.",
        ),
        (
            health.damaged_replicas > 0,
            "Check the disk with the damaged replicas. The cluster replaces these replicas.",
        ),
        (
            health.under_replicated_partitions > 0 && !is_server_down,
            "Wait until the missing replicas are copied. Nothing needs to be done.",
        ),
        (
            health.lagging_replicas > 0,
            "Compare the servers below. One that lags has a slow disk, a slow network or too much work.",
        ),
    ];
    advice.into_iter().filter(|(applies, _)| *applies).map(|(_, line)| line).collect()
}

fn server_table(servers: &[Server], activity: &Activity) -> Markup {
    let columns = [
        Name("Server"),
        Text("Address"),
        Text("State"),
        Number("Leads partitions"),
        Number("Replicas"),
        Number("Free disk"),
        Number("Memory"),
    ];
    let rows = servers.iter().map(|server| {
        let history = activity.server(server.id);
        [
            html! { (server.name) @if !server.rack.is_empty() { " (" (server.rack) ")" } },
            html! { code { (server.rpc_addr) } },
            server_state(server),
            server.leaders.render(),
            server.replicas.render(),
            or_dash(history.and_then(|history| history.disk_available_bytes), human_bytes).render(),
            or_dash(history.and_then(|history| history.memory_bytes), human_bytes).render(),
        ]
    });
    let caption = html! { caption { "Servers" } };
    html! { div .scroll { (table(caption, columns, rows)) } }
}

fn server_state(server: &Server) -> Markup {
    match (server.state(), server.alive) {
        (ServerState::Lost, _) => state(Severity::Bad, "lost its data"),
        (_, false) => state(Severity::Bad, "down"),
        (ServerState::Draining, true) => state(Severity::Warn, "being removed"),
        (_, true) if server.is_leader => state(Severity::Good, "up, leads the cluster"),
        (_, true) => state(Severity::Good, "up"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(health: GetClusterHealthResponse, alive: [bool; 3]) -> String {
        let servers = alive.map(|alive| Server { alive, ..Server::default() });
        health_markup(&Ok(health), &servers).into_string()
    }

    #[test]
    fn health_is_described() {
        let good = GetClusterHealthResponse { healthy: true, partitions: 4, ..Default::default() };
        let good = shown(good, [true; 3]);
        assert!(good.contains("The cluster is healthy") && good.contains("All 3 servers are up"), "{good}");
        assert!(!good.contains("class=\"note"), "{good}");

        let bad = GetClusterHealthResponse {
            controller_leader: Some(1),
            dead_servers: vec![3],
            partitions: 5,
            under_replicated_partitions: 4,
            problems: vec!["server 3 (<b>) is not alive".into()],
            ..Default::default()
        };
        let degraded = shown(bad.clone(), [true, true, false]);
        for part in [
            "Server 3 is down",
            "Clients can produce and consume. Too few replicas are up for 4 of 5 partitions.",
            "note warn",
            "(&lt;b&gt;) is not alive",
            "Start the servers that are down",
        ] {
            assert!(degraded.contains(part), "{part}: {degraded}");
        }
        let broken = shown(GetClusterHealthResponse { leaderless_partitions: 2, ..bad }, [true, true, false]);
        assert!(
            broken.contains("cannot produce to 2 of 5 partitions") && broken.contains("note bad"),
            "{broken}"
        );
    }

    #[test]
    fn a_server_that_lost_its_data_is_not_down() {
        let server = |id, name: &str, state: ServerState| Server {
            id,
            name: name.to_owned(),
            state: state as i32,
            alive: state != ServerState::Lost,
            ..Server::default()
        };
        let servers = [
            server(1, "node-1", ServerState::Active),
            server(2, "node-2", ServerState::Lost),
            server(3, "node-2", ServerState::Active),
        ];
        let health = GetClusterHealthResponse {
            controller_leader: Some(1),
            dead_servers: vec![2],
            partitions: 5,
            under_replicated_partitions: 4,
            problems: vec!["server 2 (node-2) lost its data and is being replaced".into()],
            ..Default::default()
        };
        let shown = health_markup(&Ok(health), &servers).into_string();
        assert!(shown.contains("Server node-2 lost its data") && !shown.contains(" down"), "{shown}");
        assert!(shown.contains("Wait until the missing replicas are copied"), "{shown}");
    }

    #[test]
    fn a_problem_without_a_number_is_the_title() {
        let problems = vec!["the controller has 2 voters, and should have 3".to_owned()];
        let health = GetClusterHealthResponse { controller_leader: Some(1), problems, ..Default::default() };
        assert!(shown(health, [true; 3]).contains("The controller has 2 voters"));
    }
}
