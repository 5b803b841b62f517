//! The page Access: the rights of a client, and the rules that decide.

use maud::{Markup, html};
use varve_api::v1::{AccessRule, CheckAccessResponse};

use super::ROWS_MAX;
use crate::http::{Answer, Console, Fields};
use crate::view::{Heading, Page, Problem, Severity, Tab, Visible, field, state, url};

/// What each action allows, as in docs/authorization.md.
const ACTIONS: [(&str, &str); 8] = [
    ("produce", "append records"),
    ("consume", "read records, or be a member of the group"),
    ("create", "create the topic"),
    ("alter", "change settings and the number of replicas, and add partitions"),
    ("delete", "delete the topic or the group"),
    ("trim", "delete the oldest records"),
    ("describe", "see settings, offsets and sizes"),
    ("admin", "manage servers and users"),
];

pub(crate) async fn page(console: &Console, query: &Fields) -> Result<Answer, Problem> {
    let client = console.client();
    let subject = query.raw("subject");
    let object = query.get("object");
    let object = if object.is_empty() { "*" } else { object };
    let (access, problem) = match client.unstable().check_access(subject, object).await {
        Ok(access) => (access, None),
        Err(error) => (CheckAccessResponse::default(), Some(Problem::from(error))),
    };
    let is_open = access.subject.is_empty() && problem.is_none();
    let content = html! {
        (Heading {
            above: None,
            title: html! {
                @if problem.is_some() { "Access" }
                @else if is_open { "You have all rights" }
                @else { "Client " (Visible(&access.subject)) " " (rights(&access)) " on " (object_name(object)) }
            },
            summary: html! {
                @if is_open { "No policy applies to this connection: every client like it may do everything." }
                @else { "The policy of the server that answered decides. All servers should have the same file." }
            },
            actions: html! {},
        })
        @if let Some(problem) = &problem { (problem) }
        form .bar action="/access" role="search" {
            (field("subject", "Client (empty: you)", subject, ""))
            (field("object", "Topic, group:NAME or *", query.get("object"), ""))
            button .main { "Check" }
        }
        @if problem.is_none() { (decisions(&access)) }
        @if !access.rules.is_empty() { (rules(&access.rules)) }
        @if !access.subjects.is_empty() {
            section .card {
                h2 { "All clients in the policy" }
                p {
                    @for name in access.subjects.iter().take(ROWS_MAX) {
                        a href=(url("/access", &[("subject", name.as_str()), ("object", query.get("object"))])) { (Visible(name)) } " "
                    }
                }
            }
        }
    };
    Ok(Answer::Page(Page::new(Tab::Access, "Access", content).with_status_of(problem)))
}

fn object_name(object: &str) -> String {
    match object.strip_prefix("group:") {
        Some(group) => format!("the consumer group {group}"),
        None if object == "*" => "the cluster".to_owned(),
        None => format!("topic {object}"),
    }
}

/// The allowed actions in words.
fn rights(access: &CheckAccessResponse) -> String {
    let allowed = access.decisions.iter().filter(|decision| decision.allowed);
    let allowed: Vec<&str> = allowed.map(|decision| decision.action.as_str()).collect();
    match allowed.as_slice() {
        [] => "has no rights".to_owned(),
        all if all.len() == access.decisions.len() => "has all rights".to_owned(),
        [one] => format!("may only {one}"),
        [first @ .., last] => format!("may {} and {last}", first.join(", ")),
    }
}

fn decisions(access: &CheckAccessResponse) -> Markup {
    html! {
        section .scroll {
            table .stack {
                caption .hidden { "Actions" }
                thead {
                    tr {
                        th scope="col" { "Action" }
                        th scope="col" { "Permits" }
                        th scope="col" { "Decision" }
                        th scope="col" { "Reason" }
                    }
                }
                tbody {
                    @for decision in &access.decisions {
                        @let meaning = ACTIONS.iter().find(|(action, _)| *action == decision.action);
                        tr {
                            th scope="row" { (decision.action) }
                            td data-label="Permits" { (meaning.map_or("", |(_, meaning)| *meaning)) }
                            td data-label="Decision" {
                                @if decision.allowed { (state(Severity::Good, "allowed")) }
                                @else { (state(Severity::Neutral, "denied")) }
                            }
                            td data-label="Reason" { (Visible(&decision.reason)) }
                        }
                    }
                }
            }
        }
    }
}

fn rules(rules: &[AccessRule]) -> Markup {
    html! {
        section .scroll {
            table .stack {
                caption { "Rules that apply to this client" }
                thead {
                    tr {
                        th scope="col" .number { "Line" }
                        th scope="col" { "Client or role" }
                        th scope="col" { "Object" }
                        th scope="col" { "Action" }
                        th scope="col" { "Effect" }
                    }
                }
                tbody {
                    @for rule in rules.iter().take(ROWS_MAX) {
                        tr {
                            td .number data-label="Line" { (rule.line) }
                            td data-label="Client or role" { (Visible(&rule.subject)) }
                            td data-label="Object" { code { (Visible(&rule.object)) } }
                            td data-label="Action" { (rule.action) }
                            td data-label="Effect" { @if rule.allow { "allows" } @else { "denies" } }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_api::v1::AccessDecision;

    use super::*;

    #[test]
    fn decisions_are_described() {
        let text = |decisions: &[(&str, bool)]| {
            let decision = |(action, allowed): &(&str, bool)| AccessDecision {
                action: (*action).to_owned(),
                allowed: *allowed,
                reason: String::new(),
            };
            let decisions = decisions.iter().map(decision).collect();
            rights(&CheckAccessResponse { decisions, ..CheckAccessResponse::default() })
        };
        assert_eq!(text(&[("produce", true), ("consume", true)]), "has all rights");
        assert_eq!(text(&[("produce", false)]), "has no rights");
        assert_eq!(text(&[("a", true), ("b", false), ("c", true), ("d", true)]), "may a, c and d");
        assert_eq!(
            (object_name("*"), object_name("group:g")),
            ("the cluster".into(), "the consumer group g".into())
        );
    }
}
