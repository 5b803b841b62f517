//! The partitions and settings of one topic.

use std::time::Duration;

use crate::display::text::{human_bytes, human_duration, plural};
use crate::display::topics::{
    OK, ReplicationCheck, cleanup_policy_name, describe_origin, describe_records, is_compacted, is_restoring,
    partition_records_cell, server_name, topic_bytes, uncompacted_cell, uses_store,
};
use maud::{Markup, html};
use varve_api::v1::{AlterTopicRequest, Server, Topic, TopicSettings};
use varve_types::TopicName;

use super::ROWS_MAX;
use super::topics::{
    CLEANUP_POLICY, REPLICAS_HINT, SETTINGS, parse_number, parse_settings, retention, setting_fields,
    state_markup,
};
use crate::http::{Answer, Console, Fields};
use crate::view::{Heading, Page, Problem, Severity, Tab, command, field, or_dash, pager, state, url};

/// The pages about a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicTab {
    Records,
    Partitions,
    Settings,
}

/// The heading of a topic, and its tabs.
pub(super) fn head(console: &Console, topic: &Topic, current: TopicTab) -> Markup {
    let path = format!("/topics/{}", topic.name);
    let tabs = [
        (TopicTab::Records, "Records", path.clone()),
        (TopicTab::Partitions, "Partitions", format!("{path}/partitions")),
        (TopicTab::Settings, "Settings", format!("{path}/settings")),
    ];
    html! {
        (Heading {
            above: Some(("Topics", "/topics")),
            title: html! { (topic.name) },
            summary: html! {
                (plural(topic.partitions.len(), "partition")) " with " (describe_records(topic))
                @if let Some(bytes) = topic_bytes(topic) { " (" (human_bytes(bytes)) ")" }
                ". Keeps records: " (retention(topic)) "."
                @if topic.effective_settings.unwrap_or_default().remote_storage() { " Old records move to the store of the cluster." }
                @for (name, value) in describe_origin(topic) { br; (name) ": " (value) }
            },
            actions: html! {
                @if console.is_private() { a .button.main href={ (path) "/produce" } { "Produce a record" } }
            },
        })
        nav .tabs aria-label={ "Topic " (topic.name) } {
            @for (tab, name, path) in tabs.into_iter().filter(|(tab, ..)| console.is_private() || *tab != TopicTab::Records) {
                a href=(path) aria-current=[(tab == current).then_some("page")] { (name) }
            }
        }
    }
}

pub(crate) async fn partitions(
    console: &Console,
    name: &TopicName,
    query: &Fields,
) -> Result<Answer, Problem> {
    let client = console.client();
    let topic = client.unstable().describe_topic(name.as_str()).await?;
    let servers = client.unstable().servers().await?.servers;
    let start: usize = query.get("start").parse().unwrap_or(0).min(topic.partitions.len());
    let path = format!("/topics/{name}/partitions");
    let page = |start: usize| url(&path, &[("start", start.to_string().as_str())]);
    let content = html! {
        (head(console, &topic, TopicTab::Partitions))
        div #partitions data-live {
            // The table shows only some of the partitions.
            @if topic.partitions.len() > ROWS_MAX { p { (state_markup(&topic, &servers)) } }
            (table(&topic, &servers, start))
        }
        (pager(
            (start > 0).then(|| ("Earlier partitions", page(start.saturating_sub(ROWS_MAX)))),
            (topic.partitions.len() > start + ROWS_MAX).then(|| ("Later partitions", page(start + ROWS_MAX))),
        ))
    };
    Ok(Answer::Page(Page::new(Tab::Topics, format!("{name}: partitions"), content)))
}

fn table(topic: &Topic, servers: &[Server], start: usize) -> Markup {
    let replicas = ReplicationCheck::new(servers, topic.replication_factor);
    let server = |id: u64| server_name(servers, id);
    let number = |value: Option<u64>| or_dash(value, |value| value.to_string());
    let shows_store = uses_store(topic);
    let shows_backup = is_restoring(topic);
    let records = format!("/topics/{}", topic.name);
    html! {
        div .scroll {
            table .stack {
                caption .hidden { "Partitions" }
                thead {
                    tr {
                        th scope="col" { "Partition" }
                        th scope="col" { "Leader" }
                        th scope="col" { "Replicas" }
                        th scope="col" .number { "First offset" }
                        th scope="col" .number { "Next offset" }
                        th scope="col" .number { "Records" }
                        th scope="col" .number { "Size" }
                        @if is_compacted(topic) {
                            th scope="col" .number { "Archive" }
                            th scope="col" .number { "Uncompacted" }
                        }
                        @if shows_store { th scope="col" .number { "In the store" } }
                        @if shows_backup { th scope="col" .number { "Left to restore" } }
                        th scope="col" { "State" }
                    }
                }
                tbody {
                    @for partition in topic.partitions.iter().skip(start).take(ROWS_MAX) {
                        @let problem = replicas.state(partition);
                        tr {
                            th scope="row" data-label="Partition" {
                                a href=(url(&records, &[("partition", partition.partition.to_string().as_str())])) {
                                    (partition.partition)
                                }
                            }
                            td data-label="Leader" { (partition.leader.map_or_else(|| "none".to_owned(), server)) }
                            td data-label="Replicas" {
                                (partition.replicas.iter().map(|id| server(*id)).collect::<Vec<_>>().join(", "))
                            }
                            td .number data-label="First offset" { (number(partition.log_start_offset)) }
                            td .number data-label="Next offset" {
                                (number(partition.high_watermark))
                                @if partition.last_stable_offset < partition.high_watermark {
                                    " (open transaction from " (number(partition.last_stable_offset)) ")"
                                }
                            }
                            td .number data-label="Records" { (or_dash(partition_records_cell(topic, partition), |records| records)) }
                            td .number data-label="Size" { (or_dash(partition.size_bytes, human_bytes)) }
                            @if is_compacted(topic) {
                                td .number data-label="Archive" { (or_dash(partition.archive, |archive| human_bytes(archive.size_bytes))) }
                                td .number data-label="Uncompacted" { (or_dash(partition.archive, uncompacted_cell)) }
                            }
                            @if shows_store {
                                td .number data-label="In the store" { (or_dash(partition.archive, |archive| human_bytes(archive.remote_bytes))) }
                            }
                            @if shows_backup {
                                td .number data-label="Left to restore" { (or_dash(partition.archive, |archive| human_bytes(archive.restoring_bytes))) }
                            }
                            td data-label="State" {
                                @if problem == OK { (state(Severity::Good, OK)) }
                                @else if partition.leader.is_none() { (state(Severity::Bad, &problem)) }
                                @else { (state(Severity::Warn, &problem)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The form with the settings, and its result.
pub(crate) async fn settings(
    console: &Console,
    name: &TopicName,
    form: Option<&Fields>,
) -> Result<Answer, Problem> {
    let topic = console.client().unstable().describe_topic(name.as_str()).await?;
    let problem = match form {
        None => None,
        Some(form) => match alter(console, name, form).await {
            Ok(notice) => return Ok(Answer::Changed { to: format!("/topics/{name}/settings"), notice }),
            Err(problem) => Some(problem),
        },
    };
    Ok(settings_page(console, &topic, form, "", problem))
}

async fn alter(console: &Console, name: &TopicName, form: &Fields) -> Result<String, Problem> {
    let request = alter_request(name, form)?;
    if request == (AlterTopicRequest { name: name.to_string(), ..AlterTopicRequest::default() }) {
        return Ok("Nothing was changed.".to_owned());
    }
    console.client().unstable().alter_topic(request).await.map_err(Problem::of_change)?;
    Ok(format!("Changed the settings of topic {name}."))
}

/// The request for the fields that the user has changed. The others must not be sent: another user may have changed
/// their settings since the page was loaded. The field `was-NAME` has the text that the field `NAME` had then.
/// A setting whose field was emptied returns to the default of the servers.
fn alter_request(name: &TopicName, form: &Fields) -> Result<AlterTopicRequest, Problem> {
    let is_changed = |field: &str| form.get(field) != form.get(&format!("was-{field}"));
    let given = parse_settings(form)?;
    let settings = TopicSettings {
        retention_ms: given.retention_ms.filter(|_| is_changed("retention-age")),
        retention_bytes: given.retention_bytes.filter(|_| is_changed("retention-bytes")),
        segment_bytes: given.segment_bytes.filter(|_| is_changed("segment-bytes")),
        record_bytes_max: given.record_bytes_max.filter(|_| is_changed("record-bytes-max")),
        cleanup_policy: given.cleanup_policy.filter(|_| is_changed(CLEANUP_POLICY)),
        ..TopicSettings::default()
    };
    let fields = SETTINGS
        .map(|(field, setting, ..)| (field, setting))
        .into_iter()
        .chain([(CLEANUP_POLICY, "cleanup_policy")]);
    let emptied = fields.filter(|(field, _)| is_changed(field) && form.get(field).is_empty());
    let factor = parse_number(form, "replication-factor")?;
    Ok(AlterTopicRequest {
        name: name.to_string(),
        settings: Some(settings).filter(|settings| *settings != TopicSettings::default()),
        partitions: parse_number(form, "partitions")?.filter(|_| is_changed("partitions")),
        replication_factor: factor.filter(|_| is_changed("replication-factor")),
        reset_settings: emptied.map(|(_, setting)| setting.to_owned()).collect(),
    })
}

/// `form` has the fields of the settings, and `confirm` the name for the deletion, if the user has sent them.
fn settings_page(
    console: &Console,
    topic: &Topic,
    form: Option<&Fields>,
    confirm: &str,
    problem: Option<Problem>,
) -> Answer {
    let settings = topic.effective_settings.unwrap_or_default();
    let current = |name: &str| match name {
        "partitions" => topic.partitions.len().to_string(),
        "replication-factor" => topic.replication_factor.to_string(),
        "retention-age" => {
            settings.retention_ms.map_or_else(String::new, |ms| human_duration(Duration::from_millis(ms)))
        }
        "retention-bytes" => settings.retention_bytes.map_or_else(String::new, exact_bytes),
        "segment-bytes" => settings.segment_bytes.map_or_else(String::new, exact_bytes),
        "record-bytes-max" => settings.record_bytes_max.map_or_else(String::new, exact_bytes),
        CLEANUP_POLICY if is_compacted(topic) => cleanup_policy_name(settings.cleanup_policy()).to_owned(),
        _ => String::new(),
    };
    let value = |name: &str| form.map_or_else(|| current(name), |form| form.get(name).to_owned());
    // See `alter_request`. After an error, these are still the texts of the first page.
    let loaded =
        |name: &str| form.map_or_else(|| current(name), |form| form.get(&format!("was-{name}")).to_owned());
    let names = ["partitions", "replication-factor", CLEANUP_POLICY]
        .into_iter()
        .chain(SETTINGS.map(|(name, ..)| name));
    let path = format!("/topics/{}", topic.name);
    let content = html! {
        (head(console, topic, TopicTab::Settings))
        @if let Some(problem) = &problem { (problem) }
        form .card method="post" action={ (path) "/settings" } {
            h2 { "Settings" }
            p { "Limits that you leave empty use the defaults of the servers." }
            (console.form_secret())
            @for name in names { input type="hidden" name={ "was-" (name) } value=(loaded(name)); }
            fieldset disabled[!console.is_private()] {
                div .fields.two {
                    (field("partitions", "Partitions", &value("partitions"),
                        "You can add partitions, but never remove one. New records of a key can then go to another partition."))
                    (field("replication-factor", "Replicas", &value("replication-factor"), REPLICAS_HINT))
                    (setting_fields(value))
                    @if console.is_private() { div .wide.actions { button .main { "Save" } } }
                }
            }
        }
        section {
            h2 { "In a terminal" }
            (command(console, &["topic", "describe", &topic.name]))
        }
        @if console.is_private() {
            form .card method="post" action={ (path) "/delete" } {
                h2 { "Delete this topic" }
                p { "This deletes the topic on all servers, with " (describe_records(topic)) ". It cannot be undone." }
                (console.form_secret())
                div .fields {
                    (field("confirm", "Type the name of the topic to confirm", confirm, ""))
                    div { button .danger { "Delete the topic" } }
                }
            }
        }
    };
    Answer::Page(Page::new(Tab::Topics, format!("{}: settings", topic.name), content).with_status_of(problem))
}

/// A size that can be parsed again without a loss: `128MiB`, or a number of bytes.
fn exact_bytes(bytes: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let unit = units.into_iter().find(|(_, size)| bytes > 0 && bytes.is_multiple_of(*size));
    unit.map_or_else(|| bytes.to_string(), |(name, size)| format!("{}{name}", bytes / size))
}

pub(crate) async fn delete(console: &Console, name: &TopicName, form: &Fields) -> Result<Answer, Problem> {
    let client = console.client();
    if form.get("confirm") != name.as_str() {
        let topic = client.unstable().describe_topic(name.as_str()).await?;
        let problem =
            Problem::invalid("The topic was not deleted").advice("The text that you typed is not its name.");
        return Ok(settings_page(console, &topic, None, form.get("confirm"), Some(problem)));
    }
    client.admin().delete_topic(name.as_str()).await.map_err(Problem::of_change)?;
    Ok(Answer::Changed { to: "/topics".to_owned(), notice: format!("Deleted topic {name}.") })
}

#[cfg(test)]
mod tests {
    use crate::display::text::parse_bytes;

    use super::*;

    #[test]
    fn sizes_can_be_parsed_again() {
        for bytes in [0, 1, 1000, 1024, 3 << 20, (1 << 30) + 1, 5 << 30] {
            assert_eq!(parse_bytes(&exact_bytes(bytes)), Ok(bytes));
        }
        assert_eq!(exact_bytes(128 << 20), "128MiB");
    }

    /// Another user may have changed the other settings since the page was loaded.
    #[test]
    fn only_changed_settings_are_sent() {
        let name = TopicName::new("t").expect("a valid name");
        let loaded = [
            ("was-partitions", "3"),
            ("was-replication-factor", "3"),
            ("was-retention-age", "7d"),
            ("was-retention-bytes", "0"),
            ("was-segment-bytes", "128MiB"),
        ];
        let request = |fields: &[(&str, &str)]| {
            alter_request(&name, &Fields::of(&[&loaded[..], fields].concat())).expect("the fields are valid")
        };
        let unchanged = AlterTopicRequest { name: "t".to_owned(), ..AlterTopicRequest::default() };
        let mut fields = [
            ("partitions", "3"),
            ("replication-factor", "3"),
            ("retention-age", "7d"),
            ("retention-bytes", "0"),
            ("segment-bytes", "128MiB"),
        ];
        assert_eq!(request(&fields), unchanged);
        let compacted = request(&[&fields[..], &[(CLEANUP_POLICY, "compact")]].concat());
        assert_eq!(
            compacted.settings.map(|settings| cleanup_policy_name(settings.cleanup_policy())),
            Some("compact")
        );
        let reset = request(&[&fields[..], &[("was-cleanup-policy", "compact")]].concat());
        assert_eq!(reset.reset_settings, ["cleanup_policy"]);
        fields[1].1 = "5";
        fields[3].1 = "1GiB";
        fields[4].1 = "";
        let settings = TopicSettings { retention_bytes: Some(1 << 30), ..TopicSettings::default() };
        let changed = AlterTopicRequest {
            settings: Some(settings),
            replication_factor: Some(5),
            reset_settings: vec!["segment_bytes".to_owned()],
            ..unchanged
        };
        assert_eq!(request(&fields), changed);
    }
}
