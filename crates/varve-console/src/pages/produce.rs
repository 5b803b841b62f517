//! Appends one record to a topic.

use maud::html;
use varve_api::v1::{Header, ProduceRecord, ProduceRequest};
use varve_types::TopicName;

use super::partition_choice;
use crate::http::{Answer, Console, Fields};
use crate::view::{Heading, Page, Problem, Tab, command, field};

pub(crate) async fn page(
    console: &Console,
    name: &TopicName,
    form: Option<&Fields>,
) -> Result<Answer, Problem> {
    let problem = match form {
        None => None,
        Some(form) => match append(console, name, form).await {
            Ok((partition, offset)) => {
                let notice = format!("Appended this record to partition {partition} at offset {offset}.");
                return Ok(Answer::Changed { to: format!("/topics/{name}/{partition}/{offset}"), notice });
            }
            Err(problem) => Some(problem),
        },
    };
    let topic = console.client().unstable().describe_topic(name.as_str()).await?;
    let empty = Fields::default();
    let form = form.unwrap_or(&empty);
    let path = format!("/topics/{name}");
    let content = html! {
        (Heading {
            above: Some((name.as_str(), path.as_str())),
            title: html! { "Produce a record" },
            summary: html! { "The record is durable as soon as the next page shows it." },
            actions: html! {},
        })
        @if let Some(problem) = &problem { (problem) }
        form .card method="post" action={ (path) "/produce" } {
            (console.form_secret())
            div .fields.two {
                (field("key", "Key", form.raw("key"), "Records with the same key stay in order. It can be empty."))
                (partition_choice(&topic, form.get("partition"), "by key"))
                div .wide {
                    label for="value" { "Value" }
                    // A browser drops the first line break.
                    textarea #value name="value" rows="8" spellcheck="false" { "\n" (form.raw("value")) }
                }
                div .wide {
                    label .check {
                        input type="checkbox" name="tombstone" value="yes" checked[!form.get("tombstone").is_empty()];
                        "Without a value: a tombstone, which marks the key as deleted"
                    }
                }
                div .wide {
                    label for="headers" { "Headers" }
                    textarea #headers name="headers" rows="2" spellcheck="false" aria-describedby="headers-hint" {
                        "\n" (form.raw("headers"))
                    }
                    p .hint #headers-hint { "One on each line, as name: value." }
                }
                div .wide.actions { button .main { "Append" } a href=(path) { "Cancel" } }
            }
        }
        section {
            h2 { "In a terminal" }
            (command(console, &["produce", name.as_str(), "FILE"]))
        }
    };
    Ok(Answer::Page(Page::new(Tab::Topics, format!("{name}: produce"), content).with_status_of(problem)))
}

/// Appends the record of a form, and returns its partition and offset.
async fn append(console: &Console, name: &TopicName, form: &Fields) -> Result<(u32, u64), Problem> {
    let partition = match form.get("partition") {
        "" => None,
        number => Some(number.parse::<u32>().map_err(|_| Problem::invalid("The partition is not a number"))?),
    };
    let request = ProduceRequest {
        topic: name.to_string(),
        partition,
        records: vec![record(form)?],
        ..ProduceRequest::default()
    };
    let appended = console.client().unstable().produce(request).await.map_err(Problem::of_change)?;
    Ok((appended.partition, appended.first_offset.unwrap_or_default()))
}

fn record(form: &Fields) -> Result<ProduceRecord, Problem> {
    // Forms send line breaks as CR LF, whatever the user has typed.
    let text = |name| form.raw(name).replace("\r\n", "\n");
    let has_value = form.get("tombstone").is_empty();
    let headers =
        text("headers").lines().filter(|line| !line.trim().is_empty()).map(header).collect::<Result<_, _>>();
    Ok(ProduceRecord {
        key: Some(text("key")).filter(|key| !key.is_empty()).map(Into::into),
        value: has_value.then(|| text("value").into()),
        headers: headers?,
        create_time: None,
    })
}

fn header(line: &str) -> Result<Header, Problem> {
    let (name, value) = line.split_once(':').ok_or_else(|| {
        Problem::invalid(format!("The header {line:?} has no colon")).advice("Write it as name: value.")
    })?;
    Ok(Header { name: name.trim().to_owned(), value: Some(value.trim().to_owned().into()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_from_a_form() {
        let fields = [("key", ""), ("value", "a\r\nb"), ("headers", "trace: 1:2\r\n\r\nx:")];
        let appended = record(&Fields::of(&fields)).expect("valid");
        assert_eq!((appended.key, appended.value.as_deref()), (None, Some(&b"a\nb"[..])));
        let headers: Vec<_> =
            appended.headers.iter().map(|header| (header.name.as_str(), header.value.as_deref())).collect();
        assert_eq!(headers, [("trace", Some(&b"1:2"[..])), ("x", Some(&b""[..]))]);

        let tombstone = record(&Fields::of(&[("key", "k"), ("tombstone", "yes")])).expect("valid");
        assert_eq!((tombstone.key.as_deref(), tombstone.value), (Some(&b"k"[..]), None));
        assert!(record(&Fields::of(&[("headers", "trace")])).is_err());
    }
}
