//! The page Latency: the stages of all commits, and the path of one traced record.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::display::text::count;
use futures::future::join_all;
use maud::{Markup, html};
use varve_api::time::duration_from_proto;
use varve_api::v1::{GetTraceRequest, ProduceRecord, ProduceRequest, Server, TraceStage};

use super::{time, topic_name};
use crate::activity::{Activity, Mean};
use crate::chart::chart;
use crate::guard::random_hex;
use crate::http::{Answer, Console, Fields};
use crate::view::{Heading, Page, Problem, Tab, field, url};

/// The stages of a commit in their order, with a description and the stage after which each begins.
const STAGES: [(&str, &str, Option<&str>); 5] = [
    ("queue", "waits for its turn", None),
    ("append", "is added to the log", Some("queue")),
    ("fsync", "is synced to disk", Some("append")),
    ("replicate", "is synced by a majority", Some("append")),
    ("apply", "is applied and acknowledged", Some("replicate")),
];
/// Width of a bar's drawing.
const WIDTH: f64 = 1000.0;
/// Longest wait for the replicas of a traced record. Some sync it after the acknowledgement.
const TRACE_TIMEOUT: Duration = Duration::from_secs(1);
const TRACE_POLL: Duration = Duration::from_millis(50);

/// A stage as a part of a time line, in seconds.
#[derive(Debug, Clone, PartialEq)]
struct Bar {
    label: &'static str,
    start: f64,
    duration: f64,
}

pub(crate) async fn page(
    console: &Console,
    form: Option<&Fields>,
    query: &Fields,
) -> Result<Answer, Problem> {
    let mut problem = None;
    if let Some(form) = form {
        match send(console, form.get("topic")).await {
            Ok(to) => return Ok(Answer::Changed { to, notice: "Appended a test record.".to_owned() }),
            Err(error) => problem = Some(error),
        }
    }
    let servers = console.client().unstable().servers().await?.servers;
    let (activity, metrics_problem) = match Activity::read(console.client(), &servers, "").await {
        Ok(activity) => (activity, None),
        Err(problem) => (Activity::default(), Some(problem)),
    };
    let trace = match query.get("trace") {
        "" => None,
        trace_id => Some(trace(console, &servers, trace_id).await),
    };
    let median = activity.recent_quantile(0.5);
    let content = html! {
        div #status data-live {
            (Heading {
                above: None,
                title: html! {
                    @if let Some(median) = median { "A batch takes " (time(median)) " to commit" }
                    @else if metrics_problem.is_some() { "Latency" }
                    @else { "Nothing was produced in the last hour" }
                },
                summary: html! {
                    @if let Some(slow) = activity.recent_quantile(0.99) {
                        "That is the median. 1 of 100 batches takes more than " (time(slow)) "."
                    } @else {
                        "This page shows where the time of a record goes: waiting, disk, network."
                    }
                },
                actions: html! {},
            })
        }
        @if let Some(problem) = problem.as_ref().or(metrics_problem.as_ref()) { (problem) }
        @match &trace {
            Some(Ok(trace)) => { (trace_markup(trace, query)) }
            Some(Err(problem)) => { (problem) }
            None => {}
        }
        section #stages .columns data-live {
            @if median.is_some() { (stages(&activity.recent_stages())) }
            @if metrics_problem.is_none() { (chart("Time to commit", &activity.latency(), time)) }
        }
        @if console.is_private() {
            form .card method="post" action="/latency" {
                h2 { "Follow one record" }
                p { "Appends a small record to a topic, and shows how long each server took for it." }
                (console.form_secret())
                div .fields {
                    (field("topic", "Topic", form.unwrap_or(query).get("topic"), "Its consumers get the record too."))
                    div { button { "Append a test record" } }
                }
            }
        }
    };
    Ok(Answer::Page(Page::new(Tab::Latency, "Latency", content).with_status_of(problem)))
}

/// The average of each stage.
fn stages(stages: &BTreeMap<String, Mean>) -> Markup {
    let mut ends: BTreeMap<&str, f64> = BTreeMap::new();
    let mut bars = Vec::new();
    for (name, label, previous) in STAGES {
        let Some(duration) = stages.get(name).and_then(|mean| mean.get()) else { continue };
        let start = previous.and_then(|previous| ends.get(previous)).copied().unwrap_or_default();
        ends.insert(name, start + duration);
        bars.push(Bar { label, start, duration });
    }
    let commits = stages.values().map(|mean| mean.count).fold(0.0, f64::max);
    html! {
        div .card {
            h2 { "Average of " (count(commits as u64, "commit")) }
            div .stages { (draw(&bars, end(&bars))) }
        }
    }
}

fn end(bars: &[Bar]) -> f64 {
    bars.iter().map(|bar| bar.start + bar.duration).fold(f64::MIN_POSITIVE, f64::max)
}

fn draw(bars: &[Bar], total: f64) -> Markup {
    let scale = |seconds: f64| format!("{:.1}", WIDTH * seconds / total);
    html! {
        @for bar in bars {
            span { (bar.label) }
            svg .bars viewBox="0 0 1000 10" preserveAspectRatio="none" aria-hidden="true" {
                // Short stages stay visible.
                rect x=(scale(bar.start)) width=(scale(bar.duration.max(total / 200.0))) height="10" {}
            }
            span .number { (time(bar.duration)) }
        }
    }
}

/// Asks all live servers for the stages of a traced record. Returns the servers that had a part in it.
async fn trace(
    console: &Console,
    servers: &[Server],
    trace_id: &str,
) -> Result<Vec<(String, Vec<TraceStage>)>, Problem> {
    let client = console.client();
    let alive = servers.iter().filter(|server| server.alive);
    let calls: Vec<_> = alive
        .map(|server| (server.name.clone(), server.rpc_addr.clone()))
        .map(|(name, addr)| async move {
            let request = GetTraceRequest { trace_id: trace_id.to_owned() };
            let response = client.unstable().call_server(&addr, request).await;
            (name, response.map(|response| response.stages))
        })
        .collect();
    let mut found = Vec::new();
    let mut problem = None;
    for (name, stages) in join_all(calls).await {
        match stages {
            Ok(stages) if stages.is_empty() => {}
            Ok(stages) => found.push((name, stages)),
            Err(error) => problem = Some(Problem::from(error)),
        }
    }
    // The leader first.
    found.sort_by_key(|(_, stages)| stages.iter().all(|stage| stage.follower));
    match problem {
        Some(problem) if found.is_empty() => Err(problem),
        _ => Ok(found),
    }
}

fn trace_markup(trace: &[(String, Vec<TraceStage>)], query: &Fields) -> Markup {
    let seconds = |duration: &Option<varve_api::prost_types::Duration>| {
        duration.as_ref().and_then(duration_from_proto).unwrap_or_default().as_secs_f64()
    };
    let bar = |stage: &TraceStage| {
        let label =
            STAGES.iter().find(|(name, ..)| *name == stage.name).map_or("other", |(_, label, _)| *label);
        Bar { label, start: seconds(&stage.start), duration: seconds(&stage.duration) }
    };
    let servers: Vec<(String, Vec<Bar>)> = trace
        .iter()
        .map(|(name, stages)| {
            let role = if stages.iter().all(|stage| stage.follower) { "follower" } else { "leader" };
            (format!("{name} ({role})"), stages.iter().map(bar).collect())
        })
        .collect();
    let total = servers.iter().map(|(_, bars)| end(bars)).fold(f64::MIN_POSITIVE, f64::max);
    html! {
        section .card {
            h2 { "The path of the record " @if !query.get("record").is_empty() { "at " code { (query.get("record")) } } }
            @if servers.is_empty() {
                p { "The servers have forgotten this record. They remember only the last ones. Append another one below." }
            }
            div .stages {
                @for (name, bars) in &servers { h3 { (name) } (draw(bars, total)) }
            }
        }
    }
}

/// Appends a traced record, waits until its replicas have it, and returns the address of its page.
async fn send(console: &Console, topic: &str) -> Result<String, Problem> {
    let client = console.client();
    let name = topic_name(topic)?;
    let described = client.unstable().describe_topic(name.as_str()).await?;
    // 16 bytes for the trace, and 8 for the span.
    let ids = random_hex::<24>().map_err(|error| Problem::invalid(error.to_string()))?;
    let (trace_id, span_id) = ids.split_at(32);
    let record =
        ProduceRecord { value: Some("a test record of the console".into()), ..ProduceRecord::default() };
    let request = ProduceRequest {
        topic: name.to_string(),
        records: vec![record],
        traceparent: format!("00-{trace_id}-{span_id}-01"),
        ..ProduceRequest::default()
    };
    let appended = client.unstable().produce(request).await.map_err(Problem::of_change)?;
    let partition = appended.partition;
    let offset = appended.first_offset.unwrap_or_default();
    let servers = client.unstable().servers().await?.servers;
    let replicas = described.partitions.iter().find(|described| described.partition == partition);
    let replicas = replicas.map_or(&[][..], |described| described.replicas.as_slice());
    let alive = servers.iter().filter(|server| server.alive && replicas.contains(&server.id)).count();
    let start = Instant::now();
    while start.elapsed() < TRACE_TIMEOUT {
        match trace(console, &servers, trace_id).await {
            Ok(found) if found.len() < alive => tokio::time::sleep(TRACE_POLL).await,
            _ => break,
        }
    }
    let place = format!("{name}/{partition}/{offset}");
    Ok(url("/latency", &[("trace", trace_id), ("record", place.as_str()), ("topic", topic)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_follow_each_other() {
        let mean = |sum| Mean { sum, count: 1.0 };
        let means = [("queue", 1.0), ("append", 2.0), ("replicate", 4.0), ("apply", 1.0)];
        let means = means.map(|(name, sum)| (name.to_owned(), mean(sum)));
        let shown = stages(&BTreeMap::from(means)).into_string();
        // `apply` begins after 7 of 8 seconds.
        assert!(shown.contains("x=\"875.0\" width=\"125.0\""), "{shown}");
        assert!(!shown.contains("synced to disk"), "{shown}");
    }

    #[test]
    fn the_leader_is_distinguished_from_the_followers() {
        let stage =
            |name: &str, follower| TraceStage { name: name.into(), follower, ..TraceStage::default() };
        let found = vec![
            ("node-1".to_owned(), vec![stage("queue", false), stage("fsync", false)]),
            ("<b>".to_owned(), vec![stage("fsync", true)]),
        ];
        let shown = trace_markup(&found, &Fields::default()).into_string();
        assert!(shown.contains("node-1 (leader)") && shown.contains("&lt;b&gt; (follower)"), "{shown}");
    }
}
