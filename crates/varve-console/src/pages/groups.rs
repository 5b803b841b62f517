//! The pages of consumer groups: their lag, members and offsets, and the form that resets offsets.

use crate::display::groups::{GroupLag, UNKNOWN_LAG, format_lag, lag_ms, member_name, state_name};
use crate::display::text::{count, human_count, plural};
use crate::display::time::now_ms;
use futures::future::join;
use futures::{StreamExt, stream};
use maud::{Markup, Render, html};
use varve_api::v1::{DescribeGroupResponse, GroupMember, GroupState, GroupSummary};
use varve_client::admin::{OffsetChange, ResetError};
use varve_types::Offset;

use super::{
    CALLS_AT_ONCE, DESCRIBE_TIMEOUT, POSITIONS, ROWS_MAX, open_transactions, parse_position,
    position_argument, rounded, time, topic_name, zone_field,
};
use crate::activity::Activity;
use crate::chart::chart;
use crate::http::{Answer, Console, Fields};
use crate::search::{Cursor, format_cursor, parse_cursor};
use crate::transactions::HeldPartition;
use crate::view::Column::{Name, Number, Text};
use crate::view::{
    Heading, Page, Problem, Severity, Tab, Visible, command, field, or_dash, pager, rights_hint, sentence,
    state, table, url,
};

pub(crate) async fn list(console: &Console, query: &Fields) -> Result<Answer, Problem> {
    let client = console.client();
    let groups = client.unstable().list_groups().await?;
    let total = groups.len();
    let after = query.raw("after");
    let start = groups.partition_point(|group| group.name.as_str() <= after);
    let page: Vec<_> = groups.into_iter().skip(start).take(ROWS_MAX).collect();
    let next = page.last().filter(|_| total > start + page.len()).map(|group| group.name.clone());
    let described = stream::iter(page).map(|group| async move {
        let described =
            tokio::time::timeout(DESCRIBE_TIMEOUT, client.unstable().describe_group(&group.name)).await;
        let lag =
            described.ok().and_then(Result::ok).and_then(|described| GroupLag::of(&described.positions));
        (group, lag)
    });
    let rows: Vec<_> = described.buffered(CALLS_AT_ONCE).collect().await;
    let content = html! {
        (Heading {
            above: None,
            title: html! { (plural(total, "consumer group")) },
            summary: furthest_behind(&rows, total),
            actions: html! {},
        })
        @if total == 0 {
            section .card.empty {
                h2 { "There are no consumer groups yet" }
                p { "A group exists as soon as a consumer joins it. Start this command in several terminals, and each gets its share:" }
                (command(console, &["consume", "events", "--group", "billing"]))
                (rights_hint(console, "groups"))
            }
        } @else {
            div #groups .scroll data-live { (group_table(&rows)) }
            (pager(
                (!after.is_empty()).then(|| ("First groups", "/groups".to_owned())),
                next.map(|next| ("More groups", url("/groups", &[("after", next.as_str())]))),
            ))
        }
    };
    Ok(Answer::Page(Page::new(Tab::Groups, "Consumer groups", content)))
}

fn group_table(groups: &[(GroupSummary, Option<GroupLag>)]) -> Markup {
    let columns =
        [Name("Group"), Text("State"), Number("Members"), Number("Records behind"), Number("Time behind")];
    let rows = groups.iter().map(|(group, lag)| {
        [
            html! { a href=(group_url(&group.name)) { (Visible(&group.name)) } },
            group_state(group.state()),
            group.members.render(),
            or_dash(*lag, GroupLag::records_cell).render(),
            or_dash(*lag, |lag| format_lag(lag.ms)).render(),
        ]
    });
    table(html! { caption .hidden { "Consumer groups" } }, columns, rows)
}

/// A sentence about the group with the largest lag. The page has only some of the groups if there are many.
fn furthest_behind(rows: &[(GroupSummary, Option<GroupLag>)], total: usize) -> Markup {
    let place = if rows.len() < total { " on this page" } else { "" };
    let lags = rows.iter().filter_map(|(group, lag)| Some((group, (*lag)?)));
    html! {
        @match lags.max_by_key(|(_, lag)| lag.records) {
            Some((group, lag)) if lag.records > 0 => {
                "The furthest behind" (place) " is " (Visible(&group.name)) ", by " (lag.at_least()) (count(lag.records, "record")) "."
            }
            Some(_) if rows.iter().all(|(_, lag)| lag.is_some()) => { "No group" (place) " is behind." }
            _ => { "The consumers of a group share the partitions of their topics." }
        }
    }
}

fn group_url(name: &str) -> String {
    url("/group", &[("name", name)])
}

fn group_state(group: GroupState) -> Markup {
    let kind = match group {
        GroupState::Stable => Severity::Good,
        GroupState::Rebalancing => Severity::Warn,
        GroupState::Empty | GroupState::Unspecified => Severity::Neutral,
    };
    state(kind, state_name(group))
}

pub(crate) async fn group(console: &Console, name: &str) -> Result<Answer, Problem> {
    group_page(console, name, "", None).await
}

/// `confirm` is the name that the user has typed to delete the group.
async fn group_page(
    console: &Console,
    name: &str,
    confirm: &str,
    problem: Option<Problem>,
) -> Result<Answer, Problem> {
    let client = console.client();
    let servers = client.unstable().servers().await?.servers;
    let (group, activity) =
        join(client.unstable().describe_group(name), Activity::read(client, &servers, name)).await;
    let group = group?;
    let lag = GroupLag::of(&group.positions);
    let topic = group.positions.first().map(|position| position.topic.as_str());
    let members = plural(group.members.len(), "member");
    let transactions = open_transactions(console, HeldPartition::of_group(&group).collect()).await;
    let content = html! {
        div #status data-live {
            (Heading {
                above: Some(("Groups", "/groups")),
                title: progress(name, lag),
                summary: html! {
                    @match lag {
                        Some(lag) if lag.records == 0 => {}
                        Some(lag) => { "The oldest of them has waited for " (format_lag(lag.ms)) ". " }
                        None => { (sentence(UNKNOWN_LAG)) ". " }
                    }
                    @if group.members.is_empty() { "No consumer is running." }
                    @else { "The group has " (members) " for " (count(group.positions.len() as u64, "partition")) "." }
                },
                actions: html! {
                    @if console.is_private() {
                        a .button href=(url("/group/reset", &[("name", name), ("topic", topic.unwrap_or(""))])) {
                            "Reset offsets"
                        }
                    }
                },
            })
            (transactions)
        }
        @if let Some(problem) = &problem { (problem) }
        section #lag .columns data-live {
            // A user who may describe only the group gets no history.
            @if let Ok([records, seconds]) = activity.map(|activity| activity.lag(lag)) {
                (chart("Records behind", &[records], rounded))
                (chart("Time behind", &[seconds], time))
            }
        }
        section #partitions data-live { (positions(&group)) }
        section #members data-live {
            @if group.members.is_empty() {
                div .card.empty {
                    h2 { "No consumer is running" }
                    p { "The group continues at its offsets as soon as a consumer joins it:" }
                    (command(console, &["consume", topic.unwrap_or("events"), "--group", name]))
                }
            } @else {
                (member_table(&group.members))
            }
        }
        @if console.is_private() && group.members.is_empty() {
            form .card method="post" action="/group/delete" {
                h2 { "Delete this group" }
                p { "This deletes its offsets. Consumers that join it later begin as in a new group." }
                (console.form_secret())
                input type="hidden" name="name" value=(name);
                div .fields {
                    (field("confirm", "Type the name of the group to confirm", confirm, ""))
                    div { button .danger { "Delete the group" } }
                }
            }
        }
    };
    Ok(Answer::Page(Page::new(Tab::Groups, name, content).with_status_of(problem)))
}

/// The title of the page of a group.
fn progress(name: &str, lag: Option<GroupLag>) -> Markup {
    html! {
        (Visible(name))
        @match lag {
            Some(lag) if lag.records == 0 => { " is up to date" }
            Some(lag) => { " is " (lag.at_least()) (count(lag.records, "record")) " behind" }
            None => { " may be behind" }
        }
    }
}

fn positions(group: &DescribeGroupResponse) -> Markup {
    let number = |value: Option<u64>| or_dash(value, |value| value.to_string()).render();
    // Those that are furthest behind matter most.
    let mut positions: Vec<_> = group.positions.iter().collect();
    let is_cut = positions.len() > ROWS_MAX;
    if is_cut {
        positions.sort_by_key(|position| std::cmp::Reverse(position.lag_records));
    }
    let caption = html! {
        caption {
            "Partitions"
            @if is_cut { ": the " (ROWS_MAX) " that are furthest behind, of " (positions.len()) }
        }
    };
    let columns = [
        Name("Partition"),
        Number("Next to process"),
        Number("End"),
        Number("Records behind"),
        Number("Time behind"),
        Text("Member"),
    ];
    let rows = positions.iter().take(ROWS_MAX).map(|position| {
        let topic = &position.topic;
        let partition = position.partition.to_string();
        let from = position.committed_offset.map(|offset| offset.to_string()).unwrap_or_default();
        let records =
            url(&format!("/topics/{topic}"), &[("partition", partition.as_str()), ("from", from.as_str())]);
        [
            html! { a href=(records) { span .name-cut title=(topic) { (topic) } "/" (partition) } },
            number(position.committed_offset),
            number(position.end_offset),
            or_dash(position.lag_records, human_count).render(),
            or_dash(lag_ms(position), format_lag).render(),
            match group.members.iter().find(|member| member.id == position.member_id) {
                Some(member) => Visible(member_name(&member.id, &member.instance_id)).render(),
                None => html! { span .muted { "none" } },
            },
        ]
    });
    html! { div .scroll { (table(caption, columns, rows)) } }
}

fn member_table(members: &[GroupMember]) -> Markup {
    let columns = [Name("Member"), Text("Client"), Text("Address"), Text("Partitions")];
    let rows = members.iter().take(ROWS_MAX).map(|member| {
        let partitions = html! {
            @for assigned in &member.assigned {
                @let numbers: Vec<String> = assigned.partitions.iter().take(ROWS_MAX).map(u32::to_string).collect();
                span { (assigned.topic) ": " (numbers.join(", ")) " " }
            }
        };
        [
            Visible(member_name(&member.id, &member.instance_id)).render(),
            Visible(&member.client_id).render(),
            html! { code { (Visible(&member.client_host)) } },
            partitions,
        ]
    });
    let caption = html! { caption { "Members" } };
    html! { div .scroll { (table(caption, columns, rows)) } }
}

/// Shows the offsets that a reset would set. The form below them sets exactly these.
pub(crate) async fn reset(
    console: &Console,
    query: &Fields,
    form: Option<&Fields>,
) -> Result<Answer, Problem> {
    let client = console.client();
    let fields = form.unwrap_or(query);
    let group = fields.raw("name");
    let topic = fields.get("topic");
    let to = fields.get("to");
    let mut problem = None;
    if let Some(form) = form {
        let topic = topic_name(topic)?;
        let offsets = parse_cursor(form.get("offsets")).unwrap_or_default();
        let changes = offsets.into_iter().map(|(partition, new)| OffsetChange {
            partition,
            current: None,
            new: Offset::new(new),
        });
        let changes: Vec<OffsetChange> = changes.collect();
        match client.admin().apply_group_reset(group, &topic, &changes).await {
            Ok(()) => {
                let notice = format!("The group continues at the new offsets of topic {topic}.");
                return Ok(Answer::Changed { to: group_url(group), notice });
            }
            Err(error) => problem = Some(Problem::of_change(error)),
        }
    }
    let plan = match (topic, to) {
        ("", _) | (_, "") => None,
        _ => match plan(console, fields).await {
            Ok(changes) => Some(changes),
            Err(invalid) => {
                problem = Some(invalid);
                None
            }
        },
    };
    let back = group_url(group);
    let content = html! {
        (Heading {
            above: Some((group, back.as_str())),
            title: html! { "Reset offsets" },
            summary: html! { "Choose where the group continues, to process records again or to skip them. Stop its members first." },
            actions: html! {},
        })
        @if let Some(problem) = &problem { (problem) }
        form .card action="/group/reset" {
            input type="hidden" name="name" value=(group);
            (zone_field("to"))
            div .fields.two {
                (field("topic", "Topic", topic, ""))
                (field("partition", "Partition", fields.get("partition"), "Empty for all partitions."))
                (field("to", "Continue at", to, &format!("{POSITIONS}.")))
                div .wide.actions { button .main[plan.is_none()] { "Preview" } a href=(back) { "Cancel" } }
            }
        }
        @if let Some(changes) = &plan { (preview(console, fields, changes)) }
    };
    Ok(Answer::Page(Page::new(Tab::Groups, "Reset offsets", content).with_status_of(problem)))
}

async fn plan(console: &Console, fields: &Fields) -> Result<Vec<OffsetChange>, Problem> {
    let topic = topic_name(fields.get("topic"))?;
    let partition = match fields.get("partition") {
        "" => None,
        number => Some(number.parse::<u32>().map_err(|_| Problem::invalid("The partition is not a number"))?),
    };
    let to = parse_position(fields, "to")?.read_from(now_ms());
    let planned = console.client().admin().plan_group_reset(fields.raw("name"), &topic, partition, to).await;
    planned.map_err(|error| match error {
        ResetError::Client(error) => error.into(),
        ResetError::NoOffset { start, end, .. } => {
            Problem::invalid(error.to_string()).advice(format!("Its offsets are {start} to {end}."))
        }
        _ => Problem::invalid(error.to_string()),
    })
}

fn preview(console: &Console, fields: &Fields, changes: &[OffsetChange]) -> Markup {
    let topic = fields.get("topic");
    let words = reset_command(fields);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let offsets: Cursor = changes.iter().map(|change| (change.partition, change.new.get())).collect();
    let caption = html! { caption { "Nothing has changed yet. These would be the new offsets:" } };
    let columns = [Name("Partition"), Number("Now"), Number("New"), Text("Effect")];
    let rows = changes.iter().take(ROWS_MAX).map(|change| {
        [
            html! { (topic) "/" (change.partition) },
            or_dash(change.current, |offset| offset.to_string()).render(),
            change.new.get().render(),
            effect(change).render(),
        ]
    });
    html! {
        form #preview method="post" action="/group/reset" {
            (console.form_secret())
            @for name in ["name", "topic", "partition", "to", "zone"] {
                input type="hidden" name=(name) value=(fields.raw(name));
            }
            input type="hidden" name="offsets" value=(format_cursor(&offsets));
            div .scroll { (table(caption, columns, rows)) }
            @if changes.len() > ROWS_MAX { p .hint { "and " (changes.len() - ROWS_MAX) " more partitions" } }
            p .actions.below { button .main { "Set these offsets" } }
        }
        section {
            h2 { "In a terminal" }
            (command(console, &words))
        }
    }
}

/// The words of the command that has the same effect as the form.
fn reset_command(fields: &Fields) -> Vec<String> {
    let words = ["group", "reset", fields.raw("name"), "--topic", fields.get("topic")];
    let mut words = Vec::from(words.map(str::to_owned));
    if !fields.get("partition").is_empty() {
        words.extend(["--partition", fields.get("partition")].map(str::to_owned));
    }
    words.extend(["--to".to_owned(), position_argument(fields, "to")]);
    words
}

fn effect(change: &OffsetChange) -> String {
    let new = change.new.get();
    match change.current.map(Offset::get) {
        None => "begins here".to_owned(),
        Some(current) if new < current => format!("processes {} again", count(current - new, "record")),
        Some(current) if new > current => format!("skips {}", count(new - current, "record")),
        Some(_) => "no change".to_owned(),
    }
}

pub(crate) async fn delete(console: &Console, form: &Fields) -> Result<Answer, Problem> {
    let client = console.client();
    let name = form.raw("name");
    if form.get("confirm") != name.trim() {
        let problem =
            Problem::invalid("The group was not deleted").advice("The text that you typed is not its name.");
        return group_page(console, name, form.get("confirm"), Some(problem)).await;
    }
    client.admin().delete_group(name).await.map_err(Problem::of_change)?;
    Ok(Answer::Changed { to: "/groups".to_owned(), notice: format!("Deleted the consumer group {name}.") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lag(records: u64) -> GroupLag {
        GroupLag { records, ms: 0, is_complete: true }
    }

    #[test]
    fn group_with_unknown_lag_is_not_up_to_date() {
        let shown = |lag| progress("g", lag).into_string();
        assert_eq!(shown(Some(lag(0))), "g is up to date");
        assert_eq!(shown(Some(GroupLag { is_complete: false, ..lag(1) })), "g is at least 1 record behind");
        assert_eq!(shown(None), "g may be behind");
    }

    #[test]
    fn lag_of_one_page_is_not_that_of_all_groups() {
        let row = |name: &str, records: Option<u64>| {
            (GroupSummary { name: name.into(), ..GroupSummary::default() }, records.map(lag))
        };
        let shown = |rows: &[_], total| furthest_behind(rows, total).into_string();
        assert_eq!(
            shown(&[row("a", Some(1)), row("b", Some(2))], 2),
            "The furthest behind is b, by 2 records."
        );
        assert_eq!(shown(&[row("a", Some(0))], 1), "No group is behind.");
        assert_eq!(shown(&[row("a", Some(0))], 2), "No group on this page is behind.");
        assert!(!shown(&[row("a", Some(0)), row("b", None)], 2).contains("No group"));
    }

    #[test]
    fn effects_of_a_reset_are_described() {
        let effect = |current: Option<u64>, new| {
            effect(&OffsetChange { partition: 0, current: current.map(Offset::new), new: Offset::new(new) })
        };
        assert_eq!(effect(None, 5), "begins here");
        assert_eq!(effect(Some(7), 5), "processes 2 records again");
        assert_eq!(effect(Some(4), 5), "skips 1 record");
        assert_eq!(effect(Some(5), 5), "no change");
    }

    #[test]
    fn the_command_resets_the_same_partitions() {
        let command = |fields: &[(&str, &str)]| reset_command(&Fields::of(fields)).join(" ");
        let mut fields = vec![("name", "g"), ("topic", "t"), ("to", "2026-11-23")];
        assert_eq!(command(&fields), "group reset g --topic t --to @2026-11-23T00:00:00Z");
        fields.push(("partition", "3"));
        assert_eq!(command(&fields), "group reset g --topic t --partition 3 --to @2026-11-23T00:00:00Z");
    }
}
