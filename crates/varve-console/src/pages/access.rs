//! The page Access: the rights of a client, and the rules that decide.

use maud::{Markup, Render, html};
use varve_api::v1::{AccessRule, CheckAccessResponse};

use super::ROWS_MAX;
use crate::http::{Answer, Console, Fields};
use crate::view::Column::{Name, Number, Text};
use crate::view::{Heading, Page, Problem, Severity, Tab, Visible, field, state, table, url};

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
    match object.split_once(':') {
        Some(("group", group)) => format!("the consumer group {group}"),
        Some(("transaction", name)) => format!("the transactional id {name}"),
        _ if object == "*" => "the cluster".to_owned(),
        _ => format!("topic {object}"),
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
    let columns = [Name("Action"), Text("Permits"), Text("Decision"), Text("Reason")];
    let rows = access.decisions.iter().map(|decision| {
        let meaning = ACTIONS.iter().find(|(action, _)| *action == decision.action);
        [
            decision.action.render(),
            meaning.map_or("", |(_, meaning)| *meaning).render(),
            if decision.allowed {
                state(Severity::Good, "allowed")
            } else {
                state(Severity::Neutral, "denied")
            },
            Visible(&decision.reason).render(),
        ]
    });
    let caption = html! { caption .hidden { "Actions" } };
    html! { section .scroll { (table(caption, columns, rows)) } }
}

fn rules(rules: &[AccessRule]) -> Markup {
    let columns = [Number("Line"), Text("Client or role"), Text("Object"), Text("Action"), Text("Effect")];
    let rows = rules.iter().take(ROWS_MAX).map(|rule| {
        [
            rule.line.render(),
            Visible(&rule.subject).render(),
            html! { code { (Visible(&rule.object)) } },
            rule.action.render(),
            if rule.allow { "allows" } else { "denies" }.render(),
        ]
    });
    let caption = html! { caption { "Rules that apply to this client" } };
    html! { section .scroll { (table(caption, columns, rows)) } }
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
