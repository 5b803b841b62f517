//! The records of a topic: lists, and one record as a whole.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::display::position::StartPosition;
use crate::display::text::{count, human_bytes, human_count, plural};
use crate::display::time::{format_time, now_ms};
use crate::display::topics::{at_most, offset_count};
use hyper::StatusCode;
use maud::{Markup, html};
use varve_api::time::{ms_from_timestamp, timestamp_from_ms};
use varve_api::v1::read_from::Start;
use varve_api::v1::{Partition, Record, Topic};
use varve_client::Client;
use varve_types::{TopicName, partition_of_key};

use super::topic::{TopicTab, head};
use super::{open_transactions, parse_position, partition_choice, position_argument, zone_field};
use crate::http::{Answer, Console, Fields};
use crate::search::{
    Cursor, Found, Listing, PARTITIONS_MAX, RECORDS_MAX, SEARCH_TIME, Search, format_cursor, parse_cursor,
    read_record,
};
use crate::transactions::HeldPartition;
use crate::value::{Format, preview, value};
use crate::view::{
    Heading, Page, Problem, Tab, Visible, choice, command, command_line, copyable, field, pager, quoted, url,
};

/// Bytes of a value in a list.
const CUT_BYTES: usize = 16 * 1024;
/// Bytes of a value on its own page. Larger ones can be saved as a file.
const WHOLE_BYTES: usize = 2 * 1024 * 1024;
/// Headers of a record in a list, and bytes of each.
const HEADERS_MAX: usize = 10;
const HEADER_BYTES: usize = 200;
/// Headers of a record on its own page.
const WHOLE_HEADERS_MAX: usize = 1000;

/// Where a list begins in each partition.
#[derive(Debug, PartialEq, Eq)]
enum Position {
    /// Before these offsets, the newest first.
    Before(Cursor),
    /// From here on, the oldest first.
    From(BTreeMap<u32, Start>),
}

/// The records that one request has read, and where the next one continues.
#[derive(Debug)]
struct Step {
    /// The partitions, as [`rounds`] returns them.
    rounds: Vec<Vec<u32>>,
    /// The round that was read last. `position` is where it began, and `listing` tells where it continues.
    round: usize,
    position: Position,
    listing: Listing,
    /// These include the former steps of a search.
    found: u64,
    searched: u64,
    /// Partitions that were left out, because no server has reported their end.
    silent: usize,
}

pub(crate) async fn list(console: &Console, name: &TopicName, query: &Fields) -> Result<Answer, Problem> {
    let topic = console.client().unstable().describe_topic(name.as_str()).await?;
    let records = records(console, &topic, &search(name, query), query).await;
    let transactions = open_transactions(console, HeldPartition::of_topic(&topic).collect()).await;
    let content = html! {
        (head(console, &topic, TopicTab::Records))
        (transactions)
        (filter(&topic, query))
        @match &records { Ok(records) => { (records) } Err(problem) => { (problem) } }
    };
    let mut page = Page::new(Tab::Topics, format!("{name}: records"), content);
    page.reload_s = (records.is_ok() && !query.get("follow").is_empty()).then_some(3);
    Ok(Answer::Page(page.with_status_of(records.err())))
}

/// The part of the page below the filter.
async fn records(
    console: &Console,
    topic: &Topic,
    search: &Search,
    query: &Fields,
) -> Result<Markup, Problem> {
    let name = &search.topic;
    // A topic that was deleted and created again has other offsets.
    let is_same_topic = query.get("id") == topic.id;
    let since = parse_cursor(query.get("since")).filter(|_| is_same_topic).unwrap_or_default();
    let step = Step::read(console.client(), topic, search, query, &since).await?;
    let listing = &step.listing;
    let follow = match &step.position {
        Position::Before(ends) if !query.get("follow").is_empty() => {
            let ends = format_cursor(&newest_ends(&since, ends));
            let fields = [("follow", "1"), ("id", topic.id.as_str()), ("since", ends.as_str())];
            Some(address(name, query, &fields))
        }
        _ => None,
    };
    let is_following = follow.is_some();
    // The time limit can end a step before the page is full.
    let is_searching = search.has_filter() && !is_following && step.is_incomplete();
    let next = step.next_address(name, query, is_searching);
    // An empty partition matters only while the page follows new records.
    let can_have_records = |partition: &Partition| is_following || offset_count(partition) != Some(0);
    let is_omitted = |partition: &&Partition| !step.rounds[0].contains(&partition.partition);
    let is_partial = step.rounds.len() == 1
        && query.get("partition").is_empty()
        && topic.partitions.iter().filter(is_omitted).any(can_have_records);
    let now = format_time(now_ms());
    Ok(html! {
        @if is_partial {
            p .note.warn { "These are the records of " (PARTITIONS_MAX) " partitions. Choose one to see the others." }
        }
        div .actions.above {
            @if is_following {
                a .button href=(address(name, query, &[])) { "Stop" }
                span role="status" { "New records appear at the top." }
            } @else {
                a .button href=(address(name, query, &[("from", ""), ("follow", "1")])) { "Follow new records" }
                button #stop type="button" hidden { "Stop searching" }
                span #summary .muted role="status" {
                    @if is_searching { (step.progress(topic)) } @else { (step.summary(search)) }
                    @if step.silent > 0 { " " (plural(step.silent, "partition")) " did not answer." }
                }
            }
        }
        div .list {
            div .row aria-hidden="true" {
                span .number { "Partition" } span .number { "Offset" } span { "Time" noscript { " (UTC)" } } span { "Key" } span { "Value" }
            }
            ol #records data-follow=[follow.as_deref()] data-search=[next.as_deref().filter(|_| is_searching)] {
                @for found in &listing.records { (item(name, found, query, &now)) }
                @if !since.is_empty() && !listing.is_end {
                    li .missing { (count(skipped(listing, &since), "record")) " arrived too fast to be shown." }
                }
            }
        }
        @if !is_following { div #pages { (page_links(name, query, &step.position, next, is_searching)) } }
        (in_a_terminal(console, search, query, listing))
    })
}

impl Step {
    /// Reads one round after another, until the page is full or the time for a step has passed.
    async fn read(
        client: &Client,
        topic: &Topic,
        search: &Search,
        query: &Fields,
        since: &Cursor,
    ) -> Result<Self, Problem> {
        let start = Instant::now();
        let number = |field| u64::from(query.get(field).parse::<u32>().unwrap_or(0));
        let rounds = rounds(topic, search, query)?;
        let mut round = (number("round") as usize).min(rounds.len() - 1);
        let mut silent = number("silent") as usize;
        let mut continued = cursor_position(topic, query);
        let mut listing = Listing::default();
        let position = loop {
            let position = match continued.take() {
                Some(position) => position,
                None => {
                    let (position, left_out) = first_position(topic, &rounds[round], query, now_ms())?;
                    silent += left_out;
                    position
                }
            };
            let read = match &position {
                Position::Before(before) => search.newest_first(client, before, since).await?,
                Position::From(from) => search.oldest_first(client, from).await?,
            };
            listing.records.extend(read.records);
            listing.searched += read.searched;
            listing.next = read.next;
            listing.is_end = read.is_end;
            let is_last = round + 1 == rounds.len();
            if is_last || !listing.is_end || listing.is_full() || start.elapsed() >= SEARCH_TIME {
                break position;
            }
            round += 1;
        };
        let found = number("found") + listing.records.len() as u64;
        let searched = listing.searched.saturating_add(query.get("searched").parse().unwrap_or(0));
        Ok(Self { rounds, round, position, listing, found, searched, silent })
    }

    fn is_end(&self) -> bool {
        self.listing.is_end && self.round + 1 == self.rounds.len()
    }

    /// Whether the page has room for more records, and more can be read.
    fn is_incomplete(&self) -> bool {
        !self.is_end() && self.found < RECORDS_MAX as u64
    }

    /// The address of the next step. A search that goes on also passes on its counts.
    fn next_address(&self, name: &TopicName, query: &Fields, is_searching: bool) -> Option<String> {
        let mut fields = match (self.listing.is_end, &self.position) {
            _ if self.is_end() => return None,
            (true, _) => vec![("round", (self.round + 1).to_string())],
            (false, Position::Before(_)) => {
                vec![("round", self.round.to_string()), ("before", format_cursor(&self.listing.next))]
            }
            (false, Position::From(_)) => {
                vec![("round", self.round.to_string()), ("after", format_cursor(&self.listing.next))]
            }
        };
        fields.push(("silent", self.silent.to_string()));
        if is_searching {
            fields.extend([("found", self.found.to_string()), ("searched", self.searched.to_string())]);
        }
        let fields = fields.iter().filter(|(_, value)| value != "0");
        let fields: Vec<(&str, &str)> = fields.map(|(field, value)| (*field, value.as_str())).collect();
        Some(address(name, query, &fields))
    }

    /// A sentence about the records in the list.
    fn summary(&self, search: &Search) -> String {
        let found = count(self.found, "record");
        let place = match self.rounds.concat().as_slice() {
            [one] => format!(" in partition {one}"),
            _ => String::new(),
        };
        match (search.has_filter(), self.found) {
            (true, _) if search.key.is_some() => format!("{found} found{place}."),
            (true, _) => format!("{found} found{place}, among {} searched.", count(self.searched, "record")),
            (false, 0) => format!("No records{place}."),
            (false, _) => format!("{found}{place}."),
        }
    }

    /// How far a search has come.
    fn progress(&self, topic: &Topic) -> Markup {
        let left = |number: &u32| {
            let partition = topic.partitions.get(*number as usize)?;
            let start = partition.log_start_offset.unwrap_or(0);
            match (self.listing.next.get(number), &self.position) {
                (None, _) => partition.last_stable_offset?.checked_sub(start),
                (Some(next), Position::Before(_)) => next.checked_sub(start),
                (Some(next), Position::From(_)) => partition.last_stable_offset?.checked_sub(*next),
            }
        };
        let total = self.rounds[self.round..].iter().flatten().filter_map(left);
        let total = total.fold(self.searched, u64::saturating_add);
        html! {
            progress value=(self.searched) max=(total.max(1)) aria-label="Searched records" {}
            " Searched " (human_count(self.searched)) " of " (at_most(topic)) (count(total, "record")) ": "
            (human_count(self.found)) " found so far."
        }
    }
}

fn search(name: &TopicName, query: &Fields) -> Search {
    let bytes =
        |field| Some(query.raw(field)).filter(|text| !text.is_empty()).map(|text| text.as_bytes().to_vec());
    Search { topic: name.clone(), key: bytes("key"), text: bytes("text") }
}

/// The partitions to read, in rounds of partitions that are read together. There is at least one round.
///
/// A search reads all partitions. It begins with the one to which Java's clients and Varve's send its key. Other clients
/// use other hashes, and partitions may have been added since. Any other list has only one round.
fn rounds(topic: &Topic, search: &Search, query: &Fields) -> Result<Vec<Vec<u32>>, Problem> {
    let total = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
    let chosen = query.get("partition");
    if !chosen.is_empty() {
        return match chosen.parse::<u32>() {
            Ok(partition) if partition < total => Ok(vec![vec![partition]]),
            _ => Err(Problem::new(StatusCode::NOT_FOUND, format!("The topic has no partition {chosen}"))),
        };
    }
    let likely = search.key.as_ref().map(|key| partition_of_key(key, total));
    if search.has_filter() && query.get("follow").is_empty() {
        let others: Vec<u32> = (0..total).filter(|partition| Some(*partition) != likely).collect();
        let others = others.chunks(PARTITIONS_MAX).map(<[u32]>::to_vec);
        return Ok(likely.map(|partition| vec![partition]).into_iter().chain(others).collect());
    }
    // That of the key first, then those with records.
    let mut all: Vec<&Partition> = topic.partitions.iter().collect();
    all.sort_by_key(|found| (Some(found.partition) != likely, offset_count(found).unwrap_or(0) == 0));
    Ok(vec![all.into_iter().take(PARTITIONS_MAX).map(|partition| partition.partition).collect()])
}

/// The position at which another page has ended, if the address has one.
fn cursor_position(topic: &Topic, query: &Fields) -> Option<Position> {
    let cursor = |field| parse_cursor(query.get(field)).filter(|cursor| cursor.len() <= PARTITIONS_MAX);
    if let Some(mut before) = cursor("before") {
        // The cursor is beyond the end if the topic was deleted and created again. Servers would wait for its offsets.
        for partition in &topic.partitions {
            if let (Some(before), Some(end)) =
                (before.get_mut(&partition.partition), partition.last_stable_offset)
            {
                *before = end.min(*before);
            }
        }
        return Some(Position::Before(before));
    }
    let from = cursor("after")?.into_iter().map(|(partition, offset)| (partition, Start::Offset(offset)));
    Some(Position::From(from.collect()))
}

/// The position that the user has typed. Leaves out the partitions whose end no server has reported, because their reads
/// would fail, and also returns their number.
fn first_position(
    topic: &Topic,
    partitions: &[u32],
    query: &Fields,
    now_ms: i64,
) -> Result<(Position, usize), Problem> {
    let ends = topic.partitions.iter().filter(|partition| partitions.contains(&partition.partition));
    let ends: Cursor =
        ends.filter_map(|partition| Some((partition.partition, partition.last_stable_offset?))).collect();
    let silent = partitions.len().saturating_sub(ends.len());
    let from = if query.get("from").is_empty() { StartPosition::End } else { parse_position(query, "from")? };
    let start = match from {
        StartPosition::Start => Start::Offset(0),
        StartPosition::Offset(offset) => Start::Offset(offset),
        StartPosition::Time(time) => Start::Time(timestamp_from_ms(time.unix_ms(now_ms))),
        StartPosition::End | StartPosition::Last(_) => return Ok((Position::Before(ends), silent)),
    };
    Ok((Position::From(ends.into_keys().map(|partition| (partition, start)).collect()), silent))
}

/// The offsets from which the next refresh shows new records. They never decrease, so that no record is shown twice:
/// without a leader, the end of a partition is missing, or comes from a replica that lags.
fn newest_ends(since: &Cursor, ends: &Cursor) -> Cursor {
    let mut newest = since.clone();
    for (partition, end) in ends {
        let newest = newest.entry(*partition).or_default();
        *newest = (*newest).max(*end);
    }
    newest
}

/// The address of a list with the same filter as this one, except for `fields`.
fn address(name: &TopicName, query: &Fields, fields: &[(&str, &str)]) -> String {
    let kept = ["partition", "from", "zone", "key", "text", "view"];
    let kept = kept.into_iter().filter(|kept| fields.iter().all(|(field, _)| field != kept));
    let mut all: Vec<(&str, &str)> = kept.map(|field| (field, query.raw(field))).collect();
    all.extend(fields);
    url(&format!("/topics/{name}"), &all)
}

fn filter(topic: &Topic, query: &Fields) -> Markup {
    html! {
        form .bar action={ "/topics/" (topic.name) } role="search" {
            (partition_choice(topic, query.get("partition"), "all"))
            (field("from", "Start at offset or time", query.get("from"), ""))
            (zone_field("from"))
            (field("key", "Key is", query.raw("key"), ""))
            (field("text", "Value contains", query.raw("text"), ""))
            (choice("view", "Show values as", query.get("view"), &Format::OPTIONS))
            button .main { "Show" }
        }
    }
}

/// Number of records between the last refresh and the oldest record that is shown.
fn skipped(listing: &Listing, since: &Cursor) -> u64 {
    let skipped = listing
        .next
        .iter()
        .map(|(partition, next)| since.get(partition).map_or(0, |since| next.saturating_sub(*since)));
    skipped.sum()
}

/// A record in a list: a line that opens the value and the headers.
fn item(name: &TopicName, found: &Found, query: &Fields, now: &str) -> Markup {
    let Found { partition, record } = found;
    let path = record_path(name, *partition, record.offset);
    let format = Format::parse(query.get("view"));
    let size = record.value.as_ref().map_or(0, |value| value.len());
    html! {
        li {
            details {
                summary .row {
                    span .number { span .hidden { "partition " } (partition) }
                    span .number { span .hidden { "offset " } (record.offset) }
                    span { @if let Some(time) = append_time(record) { time datetime=(time) title=(time) { (short_time(&time, now)) } } }
                    span .mono { (key(record)) }
                    span .mono { (record.value.as_ref().map_or_else(tombstone, |value| preview(value, format))) }
                }
                div .opened {
                    (shown_value(record, format, CUT_BYTES))
                    @if size > CUT_BYTES { p .hint { "These are the first " (human_bytes(CUT_BYTES as u64)) "." } }
                    p .meta {
                        a href=(url(&path, &[("view", query.get("view"))])) { "Whole record" }
                        span { (human_bytes(size as u64)) }
                        @for header in record.headers.iter().take(HEADERS_MAX) {
                            @let value = header.value.as_deref().unwrap_or_default();
                            span {
                                (Visible(&header.name)) ": "
                                code { (Visible(&String::from_utf8_lossy(&value[..value.len().min(HEADER_BYTES)]))) }
                            }
                        }
                        @if record.headers.len() > HEADERS_MAX {
                            span { "and " (count((record.headers.len() - HEADERS_MAX) as u64, "header")) }
                        }
                    }
                }
            }
        }
    }
}

fn record_path(name: &TopicName, partition: u32, offset: u64) -> String {
    format!("/topics/{name}/{partition}/{offset}")
}

/// The append time as text in UTC.
fn append_time(record: &Record) -> Option<String> {
    record.append_time.as_ref().and_then(ms_from_timestamp).map(format_time)
}

/// A time without the date if that is the current one, and else without milliseconds.
fn short_time(time: &str, now: &str) -> String {
    match (time.split_once('T'), now.split_once('T')) {
        (Some((date, clock)), Some((today, _))) if date == today => clock.trim_end_matches('Z').to_owned(),
        (Some((date, clock)), _) => format!("{date} {}", clock.get(..8).unwrap_or(clock)),
        (None, _) => time.to_owned(),
    }
}

fn key(record: &Record) -> Markup {
    let none = || html! { span .absent { "no key" } };
    record.key.as_ref().map_or_else(none, |key| preview(key, Format::Auto))
}

fn tombstone() -> Markup {
    html! { span .absent { "no value (tombstone)" } }
}

fn shown_value(record: &Record, format: Format, bytes_max: usize) -> Markup {
    match &record.value {
        None => html! { p .value { (tombstone()) } },
        Some(bytes) => value(bytes, format, bytes_max),
    }
}

/// Links to the records before and after those of a list. `next` is the address of the next step.
fn page_links(
    name: &TopicName,
    query: &Fields,
    position: &Position,
    next: Option<String>,
    is_searching: bool,
) -> Markup {
    let newest = ("Newest records", address(name, query, &[("from", "")]));
    let (back, label) = match position {
        Position::Before(_) if query.get("before").is_empty() && query.get("round").is_empty() => {
            (("Oldest records", address(name, query, &[("from", "start")])), "Older records")
        }
        Position::Before(_) => (newest, "Older records"),
        Position::From(_) => (newest, "Newer records"),
    };
    pager(Some(back), next.map(|next| (if is_searching { "Search further" } else { label }, next)))
}

/// Commands that print the records of the page: those of its list, all that a search can find, or the new ones.
fn in_a_terminal(console: &Console, search: &Search, query: &Fields, listing: &Listing) -> Markup {
    let consume =
        |flags: &[&str]| command_line(console, &[&["consume", search.topic.as_str()], flags].concat());
    let is_following = !query.get("follow").is_empty();
    let lines = if is_following || search.has_filter() {
        let from = position_argument(query, "from");
        let mut flags = match parse_position(query, "from") {
            _ if is_following => vec!["--from", "end", "--follow"],
            Ok(StartPosition::Offset(_)) => vec!["--from", &from, "--clamp"],
            Ok(StartPosition::Time(_)) => vec!["--from", &from],
            _ => Vec::new(),
        };
        if !query.get("partition").is_empty() {
            flags.extend(["--partition", query.get("partition")]);
        }
        let key = query.raw("key").replace('\\', r"\\");
        if !key.is_empty() {
            flags.extend(["--key", &key]);
        }
        flags.extend(["-o", if search.has_filter() { "jsonl" } else { "table" }]);
        vec![consume(&flags) + &jq_filter(query)]
    } else {
        // The list has all records of a range of offsets in each partition.
        let mut ranges = BTreeMap::<u32, (u64, u64)>::new();
        for Found { partition, record } in &listing.records {
            let (from, until) = ranges.entry(*partition).or_insert((record.offset, 0));
            *from = record.offset.min(*from);
            *until = (record.offset + 1).max(*until);
        }
        let line = |(partition, (from, until)): (u32, (u64, u64))| {
            let [partition, from, until] = [partition.into(), from, until].map(|number| number.to_string());
            consume(&["--partition", &partition, "--from", &from, "--until", &until, "-o", "table"])
        };
        ranges.into_iter().map(line).collect()
    };
    html! { @if !lines.is_empty() { section .below { h2 { "In a terminal" } (copyable(&lines.join("\n"))) } } }
}

/// The end of a command line that selects the records with the text of a search; empty without a text.
fn jq_filter(query: &Fields) -> String {
    match query.raw("text") {
        "" => String::new(),
        text => {
            let jq = quoted(&["jq", "-c", "--arg", "text", text]);
            format!(r#" | {jq} 'select(.value // "" | contains($text))'"#)
        }
    }
}

/// A record as a whole. Shows the nearest one if compaction has removed it.
pub(crate) async fn record(
    console: &Console,
    name: &TopicName,
    (partition, requested): (u32, u64),
    query: &Fields,
) -> Result<Answer, Problem> {
    let record = find_nearest(console.client(), name, (partition, requested), query).await?;
    let offset = record.offset;
    let size = record.value.as_ref().map_or(0, |value| value.len());
    let path = record_path(name, partition, offset);
    let created = record.create_time.as_ref().and_then(ms_from_timestamp).map(format_time);
    let partition_text = partition.to_string();
    let offset_text = offset.to_string();
    let list = format!("/topics/{name}");
    let content = html! {
        (Heading {
            above: Some((name.as_str(), list.as_str())),
            title: html! { "Record " (offset) " of partition " (partition) },
            summary: html! { "Appended at " (append_time(&record).unwrap_or_default()) "." },
            actions: html! {
                @if offset > 0 { a .button href=(url(&record_path(name, partition, offset - 1), &[("step", "back")])) { "Previous" } }
                a .button href=(record_path(name, partition, offset + 1)) { "Next" }
            },
        })
        @if offset != requested {
            p .note { "Compaction has removed record " (requested) ". This is the nearest one." }
        }
        section .card {
            dl {
                dt { "Key" } dd .mono { (key(&record)) }
                dt { "Created" } dd { (created.unwrap_or_default()) }
                dt { "Size of the value" } dd { (human_bytes(size as u64)) }
                @for header in record.headers.iter().take(WHOLE_HEADERS_MAX) {
                    dt { "Header " code { (Visible(&header.name)) } }
                    dd .mono { (Visible(&String::from_utf8_lossy(header.value.as_deref().unwrap_or_default()))) }
                }
                @if record.headers.len() > WHOLE_HEADERS_MAX {
                    dt { "Further headers" } dd { (record.headers.len() - WHOLE_HEADERS_MAX) }
                }
            }
        }
        section .card.whole {
            div .tabs role="group" aria-label="Show the value as" {
                @for (view, label) in Format::OPTIONS {
                    a href=(url(&path, &[("view", view)])) aria-current=[(view == query.get("view")).then_some("true")] { (label) }
                }
            }
            (shown_value(&record, Format::parse(query.get("view")), WHOLE_BYTES))
            @if size > WHOLE_BYTES { p .hint { "The first " (human_bytes(WHOLE_BYTES as u64)) "." } }
            @if size > 0 { p .below { a href={ (path) "/value" } download { "Save the value as a file" } } }
        }
        section {
            h2 { "In a terminal" }
            (command(console, &[
                "consume", name.as_str(), "--partition", &partition_text, "--from", &offset_text, "-n", "1", "-o", "json",
            ]))
        }
    };
    Ok(Answer::Page(Page::new(Tab::Topics, format!("{name}: record {offset}"), content)))
}

/// The value of a record as a file.
pub(crate) async fn file(
    console: &Console,
    name: &TopicName,
    (partition, offset): (u32, u64),
) -> Result<Answer, Problem> {
    let record = read_record(console.client(), name, partition, offset).await?;
    let record = record.filter(|record| record.offset == offset);
    let record = record.ok_or_else(|| no_record(name, partition, offset))?;
    let bytes = record.value.unwrap_or_default();
    Ok(Answer::File { name: format!("{name}-{partition}-{offset}"), bytes })
}

/// The record at an offset. If the offset is missing, the next record, or the previous one after a step back.
async fn find_nearest(
    client: &Client,
    name: &TopicName,
    (partition, offset): (u32, u64),
    query: &Fields,
) -> Result<Record, Problem> {
    let record = match read_record(client, name, partition, offset).await? {
        Some(next) if next.offset > offset && query.get("step") == "back" => {
            let before = Cursor::from([(partition, offset)]);
            let earlier =
                search(name, &Fields::default()).newest_first(client, &before, &Cursor::new()).await?;
            earlier.records.into_iter().next().map(|found| found.record)
        }
        record => record,
    };
    record.ok_or_else(|| no_record(name, partition, offset))
}

fn no_record(name: &TopicName, partition: u32, offset: u64) -> Problem {
    let message = format!("Partition {partition} of topic {name} has no record {offset}");
    Problem::new(StatusCode::NOT_FOUND, message).advice("It does not exist yet, or it was deleted.")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(partitions: u32) -> Topic {
        let partition = |partition| Partition {
            partition,
            high_watermark: Some(12),
            last_stable_offset: Some(10),
            ..Partition::default()
        };
        Topic { name: "t".into(), partitions: (0..partitions).map(partition).collect(), ..Topic::default() }
    }

    #[test]
    fn positions_are_found() {
        let find = |fields: &[(&str, &str)]| {
            let query = Fields::of(fields);
            let first = || first_position(&topic(2), &[0, 1], &query, 10_000).map(|(position, _)| position);
            cursor_position(&topic(2), &query).map_or_else(first, Ok)
        };
        let both = |start| Position::From(BTreeMap::from([(0, start), (1, start)]));
        assert_eq!(find(&[]).ok(), Some(Position::Before(Cursor::from([(0, 10), (1, 10)]))));
        assert_eq!(find(&[("from", "start")]).ok(), Some(both(Start::Offset(0))));
        assert_eq!(find(&[("from", "7")]).ok(), Some(both(Start::Offset(7))));
        assert_eq!(find(&[("from", "1s")]).ok(), Some(both(Start::Time(timestamp_from_ms(9_000)))));
        assert_eq!(
            find(&[("from", "1970-01-02")]).ok(),
            Some(both(Start::Time(timestamp_from_ms(86_400_000))))
        );
        assert!(find(&[("from", "soon")]).is_err());
        let cursor = [("from", "7"), ("before", "1:3")];
        assert_eq!(find(&cursor).ok(), Some(Position::Before(Cursor::from([(1, 3)]))));
        let beyond_the_end = [("before", "0:11,1:18446744073709551615")];
        assert_eq!(find(&beyond_the_end).ok(), find(&[]).ok());
    }

    #[test]
    fn partition_that_does_not_answer_is_left_out() {
        let mut topic = topic(2);
        topic.partitions[1].last_stable_offset = None;
        let find = |from| first_position(&topic, &[0, 1], &Fields::of(&[("from", from)]), 0).ok();
        assert_eq!(find(""), Some((Position::Before(Cursor::from([(0, 10)])), 1)));
        assert_eq!(find("start"), Some((Position::From(BTreeMap::from([(0, Start::Offset(0))])), 1)));
    }

    #[test]
    fn followed_records_are_not_repeated_after_a_leader_change() {
        let since = Cursor::from([(0, 7), (1, 5)]);
        // Partition 0 did not answer, and a replica of partition 1 lags.
        let ends = Cursor::from([(1, 4), (2, 3)]);
        assert_eq!(newest_ends(&since, &ends), Cursor::from([(0, 7), (1, 5), (2, 3)]));
    }

    #[test]
    fn a_search_reads_all_partitions() {
        let name = TopicName::new("t").expect("a valid name");
        let select = |topic: &Topic, fields: &[(&str, &str)]| {
            let query = Fields::of(fields);
            rounds(topic, &search(&name, &query), &query).unwrap_or_default()
        };
        let mut topic = topic(40);
        let sizes = |fields: &[(&str, &str)]| select(&topic, fields).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(&[]), [PARTITIONS_MAX]);
        assert_eq!(sizes(&[("text", "x")]), [PARTITIONS_MAX, 8]);
        assert_eq!(sizes(&[("key", "k")]), [1, PARTITIONS_MAX, 7]);
        assert_eq!(sizes(&[("key", "k"), ("follow", "1")]), [PARTITIONS_MAX]);
        assert_eq!(select(&topic, &[("key", "k")])[0], [partition_of_key(b"k", 40)]);
        assert_eq!(select(&topic, &[("key", "k"), ("partition", "39")]), [[39]]);
        assert!(select(&topic, &[("partition", "40")]).is_empty());
        topic.partitions[..39].iter_mut().for_each(|partition| partition.high_watermark = Some(0));
        assert!(select(&topic, &[])[0].contains(&39));
    }

    #[test]
    fn a_search_continues_with_its_progress() {
        let name = TopicName::new("t").expect("a valid name");
        let query = Fields::of(&[("key", "k")]);
        let mut step = Step {
            rounds: vec![vec![1], vec![0, 2]],
            round: 0,
            position: Position::Before(Cursor::from([(1, 10)])),
            listing: Listing { next: Cursor::from([(1, 4)]), ..Listing::default() },
            found: 1,
            searched: 6,
            silent: 0,
        };
        assert!(step.progress(&topic(3)).into_string().contains("Searched 6 of 30 records: 1 found so far."));
        let next = |step: &Step| step.next_address(&name, &query, true);
        assert_eq!(next(&step).as_deref(), Some("/topics/t?key=k&before=1%3A4&found=1&searched=6"));
        step.listing.is_end = true;
        assert_eq!(next(&step).as_deref(), Some("/topics/t?key=k&round=1&found=1&searched=6"));
        step.round = 1;
        assert_eq!(next(&step), None);
    }

    #[test]
    fn the_date_of_today_is_left_out() {
        let short = |time| short_time(time, "2026-12-21T08:00:00.000Z");
        assert_eq!(short("2026-12-21T07:59:01.250Z"), "07:59:01.250");
        assert_eq!(short("2026-12-20T07:59:01.250Z"), "2026-12-20 07:59:01");
        assert_eq!(short("99999999999999999"), "99999999999999999");
    }

    #[test]
    fn hostile_records_are_shown_as_text() {
        let record = Record {
            key: Some("<b>".into()),
            value: Some("</pre><script>alert(1)</script>\u{1b}[2J".into()),
            ..Record::default()
        };
        let name = TopicName::new("t").expect("a valid name");
        let shown = item(&name, &Found { partition: 0, record }, &Fields::default(), "").into_string();
        assert!(!shown.contains("<b>") && !shown.contains("<script") && !shown.contains('\u{1b}'), "{shown}");
        assert!(shown.contains("&lt;/pre&gt;&lt;script&gt;"), "{shown}");
    }
}
