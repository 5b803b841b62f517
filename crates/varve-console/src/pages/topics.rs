//! The list of topics, and the form that creates one.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::display::text::{human_bytes, human_duration, parse_bytes, parse_ms, plural};
use crate::display::topics::{
    OK, ReplicationCheck, is_compacted, parse_cleanup_policy, records_cell, topic_bytes, topic_state,
};
use futures::future::join;
use futures::{StreamExt, stream};
use maud::{Markup, html};
use varve_api::v1::{CreateTopicRequest, Partition, Server, Topic, TopicSettings};

use super::{CALLS_AT_ONCE, DESCRIBE_TIMEOUT, ROWS_MAX, rounded};
use crate::activity::Activity;
use crate::http::{Answer, Console, Fields};
use crate::view::{
    Heading, Page, Problem, Severity, Tab, choice, command, field, or_dash, pager, rights_hint, state, url,
};

/// The fields with settings of a topic, in the forms that create and change one: the name of the field, that of the
/// setting in [`TopicSettings`], a label and a hint.
pub(super) const SETTINGS: [(&str, &str, &str, &str); 4] = [
    ("retention-age", "retention_ms", "Keep records for", "For example 12h or 7d. 0 keeps all records."),
    (
        "retention-bytes",
        "retention_bytes",
        "Keep at least, for each partition",
        "For example 10GiB. Older records are deleted. 0 keeps all records.",
    ),
    (
        "segment-bytes",
        "segment_bytes",
        "Size of a segment file",
        "Old records are deleted by whole segments.",
    ),
    (
        "record-bytes-max",
        "record_bytes_max",
        "Largest record",
        "Key, value and headers together, less than 8 MiB.",
    ),
];

/// The field with the cleanup policy, in the same forms. It is empty for the default.
pub(super) const CLEANUP_POLICY: &str = "cleanup-policy";

/// Describes the field with the number of replicas, in the same forms.
pub(super) const REPLICAS_HINT: &str = "1 to 7. With 3 replicas, the topic survives the loss of one server.";

pub(crate) async fn list(console: &Console, query: &Fields) -> Result<Answer, Problem> {
    let client = console.client();
    let wanted = query.get("q");
    let after = query.get("after");
    let topics = client.unstable().list_topics().await?;
    let total = topics.len();
    let names: Vec<String> =
        topics.into_iter().map(|topic| topic.name).filter(|name| name.contains(wanted)).collect();
    let start = names.partition_point(|name| name.as_str() <= after);
    let page: Vec<String> = names[start..].iter().take(ROWS_MAX).cloned().collect();
    let next = page.last().filter(|_| names.len() > start + page.len()).cloned();

    let servers = client.unstable().servers().await?.servers;
    let described = stream::iter(page).map(|name| async move {
        let topic = tokio::time::timeout(DESCRIBE_TIMEOUT, client.unstable().describe_topic(&name)).await;
        (name, topic.ok().and_then(Result::ok))
    });
    let rows = described.buffered(CALLS_AT_ONCE).collect::<Vec<(String, Option<Topic>)>>();
    let (rows, activity) = join(rows, Activity::read(client, &servers, "")).await;
    let activity = activity.unwrap_or_default();
    let create =
        html! { @if console.is_private() { a .button.main href="/create-topic" { "Create a topic" } } };
    let content = html! {
        (Heading {
            above: None,
            title: html! { (plural(total, "topic")) },
            summary: html! { "A topic is a named log of records, split into partitions." },
            actions: create,
        })
        @if total == 0 {
            section .card.empty {
                h2 { "There are no topics yet" }
                p { "Create one here, or append the lines of a file in a terminal. That creates the topic too." }
                (command(console, &["produce", "events", "/etc/services"]))
                (rights_hint(console, "topics"))
            }
        } @else {
            form .bar action="/topics" role="search" {
                (field("q", "Name contains", wanted, ""))
                button { "Search" }
            }
            @if rows.is_empty() {
                p .card.empty { "No topic has such a name." }
            } @else {
                div .scroll {
                    table .stack {
                        caption .hidden { "Topics" }
                        thead {
                            tr {
                                th scope="col" { "Topic" }
                                th scope="col" .number { "Partitions" }
                                th scope="col" .number { "Records" }
                                th scope="col" .number { "Size" }
                                th scope="col" .number { "Produced" }
                                th scope="col" .number { "Consumed" }
                                th scope="col" { "Keeps records" }
                                th scope="col" { "State" }
                            }
                        }
                        tbody {
                            @for (name, topic) in &rows {
                                @let rates = activity.topic(name);
                                tr {
                                    th scope="row" { a .name-cut title=(name) href={ "/topics/" (name) } { (name) } }
                                    @if let Some(topic) = topic {
                                        (cells(topic))
                                        td .number data-label="Produced" { (per_second(rates.map(|rates| rates.produced))) }
                                        td .number data-label="Consumed" { (per_second(rates.map(|rates| rates.consumed))) }
                                        td data-label="Keeps records" { (retention(topic)) }
                                        td data-label="State" { (short_state(topic, &servers)) }
                                    } @else {
                                        td colspan="7" { "You may not see its details, or the servers did not answer in time." }
                                    }
                                }
                            }
                        }
                    }
                }
                (pager(
                    (!after.is_empty()).then(|| ("First topics", url("/topics", &[("q", wanted)]))),
                    next.map(|next| ("More topics", url("/topics", &[("q", wanted), ("after", next.as_str())]))),
                ))
            }
        }
    };
    Ok(Answer::Page(Page::new(Tab::Topics, "Topics", content)))
}

fn cells(topic: &Topic) -> Markup {
    let replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).max().unwrap_or(0);
    html! {
        td .number data-label="Partitions" title={ (plural(replicas, "replica")) " of each partition" } {
            (topic.partitions.len()) " × " (replicas)
        }
        td .number data-label="Records" { (or_dash(records_cell(topic), |records| records)) }
        td .number data-label="Size" { (or_dash(topic_bytes(topic), human_bytes)) }
    }
}

fn per_second(value: Option<f64>) -> String {
    or_dash(value, |value| format!("{}/s", rounded(value)))
}

/// How long a topic keeps records.
pub(super) fn retention(topic: &Topic) -> String {
    let settings = topic.effective_settings.unwrap_or_default();
    let age = settings.retention_ms.filter(|ms| *ms > 0).map(|ms| human_duration(Duration::from_millis(ms)));
    let size = settings.retention_bytes.filter(|bytes| *bytes > 0);
    let size = size.map(|bytes| format!("{} per partition", human_bytes(bytes)));
    let limits: Vec<String> = age.into_iter().chain(size).collect();
    let limits = if limits.is_empty() { "forever".to_owned() } else { limits.join(", ") };
    if is_compacted(topic) { format!("the newest of each key, {limits}") } else { limits }
}

/// The state of a topic, with its color.
pub(super) fn state_markup(topic: &Topic, servers: &[Server]) -> Markup {
    let text = topic_state(topic, servers);
    let severity = match text.as_str() {
        OK => Severity::Good,
        _ if topic.partitions.iter().any(|partition| partition.leader.is_none()) => Severity::Bad,
        _ => Severity::Warn,
    };
    state(severity, &text)
}

/// The state of a topic in a few words, for a narrow column. A problem is a link to the partitions.
fn short_state(topic: &Topic, servers: &[Server]) -> Markup {
    if topic.incomplete {
        return state_markup(topic, servers);
    }
    let details = topic_state(topic, servers);
    let replication = ReplicationCheck::new(servers, topic.replication_factor);
    let count = |has_problem: &dyn Fn(&Partition) -> bool| {
        topic.partitions.iter().filter(|partition| has_problem(partition)).count()
    };
    let problems = [
        (count(&|partition| partition.leader.is_none()), Severity::Bad, "without a leader"),
        (count(&|partition| replication.is_under_replicated(partition)), Severity::Warn, "under-replicated"),
        (count(&|partition| !partition.failed.is_empty()), Severity::Warn, "with a failed replica"),
        (
            count(&|partition| partition.archive.is_some_and(|archive| archive.missing_files > 0)),
            Severity::Warn,
            "with missing files",
        ),
        (count(&|partition| !partition.leaving.is_empty()), Severity::Warn, "moving"),
        (count(&|partition| replication.state(partition) != OK), Severity::Warn, "not answering"),
    ];
    html! {
        @match problems.into_iter().find(|(count, ..)| *count > 0) {
            None => { (state(Severity::Good, OK)) }
            Some((count, severity, problem)) => {
                a .unbroken href={ "/topics/" (topic.name) "/partitions" } title=(details) {
                    (state(severity, &format!("{count} {problem}")))
                }
            }
        }
    }
}

/// The form for a new topic, and its result.
pub(crate) async fn create(console: &Console, form: Option<&Fields>) -> Result<Answer, Problem> {
    let empty = Fields::default();
    let problem = match form {
        None => None,
        Some(form) => match try_create(console, form).await {
            Ok(topic) => {
                let notice = format!(
                    "Created topic {} with {}.",
                    topic.name,
                    plural(topic.partitions.len(), "partition")
                );
                return Ok(Answer::Changed { to: format!("/topics/{}", topic.name), notice });
            }
            Err(problem) => Some(problem),
        },
    };
    let form = form.unwrap_or(&empty);
    let content = html! {
        (Heading {
            above: Some(("Topics", "/topics")),
            title: html! { "Create a topic" },
            summary: html! { "Fields that you leave empty use the defaults of the servers." },
            actions: html! {},
        })
        @if let Some(problem) = &problem { (problem) }
        form .card method="post" action="/create-topic" {
            (console.form_secret())
            div .fields { (field("name", "Name", form.get("name"), "Letters, digits, '.', '_' and '-'.")) }
            div .fields.two {
                (field("partitions", "Partitions", form.get("partitions"),
                    "Each partition can have its own consumer. You can add some later, but never remove one."))
                (field("replication-factor", "Replicas", form.get("replication-factor"), REPLICAS_HINT))
                (setting_fields(|name| form.get(name).to_owned()))
                div .wide.actions { button .main { "Create the topic" } a href="/topics" { "Cancel" } }
            }
        }
    };
    Ok(Answer::Page(Page::new(Tab::Topics, "Create a topic", content).with_status_of(problem)))
}

async fn try_create(console: &Console, form: &Fields) -> Result<Topic, Problem> {
    let request = CreateTopicRequest {
        name: form.get("name").to_owned(),
        partitions: parse_number(form, "partitions")?.unwrap_or(0),
        replication_factor: parse_number(form, "replication-factor")?.unwrap_or(0),
        settings: Some(parse_settings(form)?),
    };
    console.client().unstable().create_topic(request).await.map_err(Problem::of_change)
}

/// The fields with settings; `value` returns the text of each.
pub(super) fn setting_fields(value: impl Fn(&str) -> String) -> Markup {
    let policies = [
        ("", "Delete by age and size"),
        ("compact", "Compact: keep the newest of each key"),
        ("compact,delete", "Compact, and delete by age and size"),
    ];
    html! {
        @for (name, _, label, hint) in SETTINGS { (field(name, label, &value(name), hint)) }
        (choice(CLEANUP_POLICY, "Old records", &value(CLEANUP_POLICY), &policies))
    }
}

/// A field with a positive number; `None` if it is empty.
pub(super) fn parse_number(form: &Fields, name: &str) -> Result<Option<u32>, Problem> {
    let text = form.get(name);
    if text.is_empty() {
        return Ok(None);
    }
    let number = text.parse::<NonZeroU32>().map_err(|_| {
        Problem::invalid(format!("{text:?} is not valid here")).advice("Use a number from 1 on.")
    })?;
    Ok(Some(number.get()))
}

/// The settings in a form. Empty fields are absent.
pub(super) fn parse_settings(form: &Fields) -> Result<TopicSettings, Problem> {
    let parse = |name: &str, parse: fn(&str) -> Result<u64, String>| {
        let text = form.get(name);
        let invalid =
            |hint| Problem::invalid(format!("{text:?} is not valid here")).advice(format!("Please {hint}."));
        if text.is_empty() { Ok(None) } else { parse(text).map(Some).map_err(invalid) }
    };
    let cleanup_policy = match form.get(CLEANUP_POLICY) {
        "" => None,
        text => Some(parse_cleanup_policy(text).map_err(|hint| {
            Problem::invalid(format!("{text:?} is not valid here")).advice(format!("Please {hint}."))
        })?),
    };
    Ok(TopicSettings {
        retention_ms: parse("retention-age", parse_ms)?,
        retention_bytes: parse("retention-bytes", parse_bytes)?,
        segment_bytes: parse("segment-bytes", parse_bytes)?,
        record_bytes_max: parse("record-bytes-max", parse_bytes)?,
        cleanup_policy: cleanup_policy.map(Into::into),
        ..TopicSettings::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_parsed_from_a_form() {
        let form = Fields::of(&[("retention-age", " 7d "), ("retention-bytes", "0"), ("segment-bytes", "")]);
        let settings = parse_settings(&form).expect("valid");
        assert_eq!((settings.retention_ms, settings.retention_bytes), (Some(604_800_000), Some(0)));
        assert_eq!((settings.segment_bytes, settings.record_bytes_max), (None, None));
        let problem = parse_settings(&Fields::of(&[("retention-age", "soon")])).expect_err("invalid");
        assert_eq!(problem.message, "\"soon\" is not valid here");
        for number in ["-1", "0", "many"] {
            assert!(parse_number(&Fields::of(&[("partitions", number)]), "partitions").is_err(), "{number}");
        }
    }

    #[test]
    fn retention_is_described() {
        let keeps = |retention_ms, retention_bytes| {
            let settings = TopicSettings { retention_ms, retention_bytes, ..TopicSettings::default() };
            retention(&Topic { effective_settings: Some(settings), ..Topic::default() })
        };
        assert_eq!(keeps(Some(0), None), "forever");
        assert_eq!(keeps(Some(3_600_000), Some(1 << 30)), "1h, 1.0 GiB per partition");
    }

    #[test]
    fn topic_that_does_not_answer_is_not_listed_as_empty() {
        let topic = Topic { partitions: vec![Partition::default()], ..Topic::default() };
        let cells = cells(&topic).into_string();
        assert_eq!(cells.matches('–').count(), 2, "{cells}");
    }
}
