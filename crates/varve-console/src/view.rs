//! The frame of every page, and the parts that several pages use.

use crate::display::text::shell_quote;
use hyper::StatusCode;
use maud::{DOCTYPE, Markup, Render, html};
use varve_client::ClientError;
use varve_types::Reason;

use crate::http::Console;

/// An entry of the navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tab {
    Overview,
    Topics,
    Groups,
    Latency,
    Access,
}

const TABS: [(Tab, &str, &str); 5] = [
    (Tab::Overview, "/", "Overview"),
    (Tab::Topics, "/topics", "Topics"),
    (Tab::Groups, "/groups", "Groups"),
    (Tab::Latency, "/latency", "Latency"),
    (Tab::Access, "/access", "Access"),
];

/// A page inside its frame.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) status: StatusCode,
    /// Seconds after which a browser without scripts loads the page again.
    pub(crate) reload_s: Option<u32>,
    tab: Option<Tab>,
    title: String,
    content: Markup,
}

impl Page {
    pub(crate) fn new(tab: Tab, title: impl Into<String>, content: Markup) -> Self {
        Self { status: StatusCode::OK, reload_s: None, tab: Some(tab), title: title.into(), content }
    }

    /// Sets the status to that of the problem that the page shows, if there is one.
    pub(crate) fn with_status_of(self, problem: Option<Problem>) -> Self {
        Self { status: problem.map_or(self.status, |problem| problem.status), ..self }
    }
}

/// What to do after a change whose outcome is unknown.
pub(crate) const MAY_HAVE_HAPPENED: &str = "The change may have happened. Check before you try again.";

/// Why a request failed, and what the user can do.
#[derive(Debug, Clone)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    advice: String,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), advice: String::new() }
    }

    /// An invalid value in a form or an address.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, message)
    }

    pub(crate) fn advice(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    /// The problem of a call that changes something.
    pub(crate) fn of_change(error: ClientError) -> Self {
        let may_have_happened = error.may_have_happened();
        let problem = Self::from(error);
        if may_have_happened { problem.advice(MAY_HAVE_HAPPENED) } else { problem }
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let (status, advice) = match error.reason() {
            Some(Reason::PermissionDenied) => (
                StatusCode::FORBIDDEN,
                "The page Access shows your rights. An administrator can add a rule to the policy.",
            ),
            Some(Reason::TopicNotFound) => (StatusCode::NOT_FOUND, "The page Topics lists all topics."),
            Some(Reason::GroupNotFound) => {
                (StatusCode::NOT_FOUND, "The page Groups lists all consumer groups.")
            }
            Some(Reason::PartitionNotFound | Reason::NodeNotFound) => (StatusCode::NOT_FOUND, ""),
            Some(Reason::TopicExists) => (StatusCode::CONFLICT, "Choose another name."),
            Some(Reason::GroupNotEmpty) => {
                (StatusCode::CONFLICT, "Stop the members of the group, wait a moment, and try again.")
            }
            Some(Reason::RecordTooLarge) => (
                StatusCode::UNPROCESSABLE_ENTITY,
                "The settings of the topic have a limit that you can raise.",
            ),
            Some(Reason::NoLeader | Reason::Deadline | Reason::Unreachable | Reason::ConnectionLost) => {
                (StatusCode::BAD_GATEWAY, "The overview shows which servers are down.")
            }
            Some(Reason::DiskFull) => (StatusCode::BAD_GATEWAY, "Free space on the disk of the server."),
            Some(Reason::Unimplemented) => {
                (StatusCode::BAD_GATEWAY, "The servers are older than this console.")
            }
            Some(Reason::InvalidRequest | Reason::InvalidTopicName | Reason::KeyMissing | Reason::Quota) => {
                (StatusCode::UNPROCESSABLE_ENTITY, "")
            }
            _ => (StatusCode::BAD_GATEWAY, ""),
        };
        let message = error.api().map_or_else(|| error.to_string(), |error| error.message.clone());
        Self::new(status, sentence(&message)).advice(advice)
    }
}

/// A message with a capital letter at its start.
pub(crate) fn sentence(message: &str) -> String {
    let mut chars = message.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

/// Shows a problem inside a page.
impl Render for Problem {
    fn render(&self) -> Markup {
        html! {
            div .note.bad role="alert" {
                p { strong { (Visible(&self.message)) } }
                @if !self.advice.is_empty() { p { (self.advice) } }
            }
        }
    }
}

/// Limit of colored escapes in one text. Each is an element, and many elements make browsers slow.
const COLORED_ESCAPES_MAX: usize = 1000;

/// Text from records, clients and servers. Control characters, and those that are invisible or change the direction of
/// the text, are shown as escapes.
pub(crate) struct Visible<'a>(pub(crate) &'a str);

impl Render for Visible<'_> {
    fn render_to(&self, out: &mut String) {
        let mut rest = self.0;
        let mut colored = 0;
        while !rest.is_empty() {
            let plain = rest.find(is_invisible).unwrap_or(rest.len());
            rest[..plain].render_to(out);
            rest = &rest[plain..];
            let invisible = rest.find(|c: char| !is_invisible(c)).unwrap_or(rest.len());
            if invisible > 0 {
                let escapes: String = rest[..invisible].chars().flat_map(char::escape_unicode).collect();
                if colored < COLORED_ESCAPES_MAX {
                    html! { span .escape { (escapes) } }.render_to(out);
                    colored += 1;
                } else {
                    escapes.render_to(out);
                }
                rest = &rest[invisible..];
            }
        }
    }
}

fn is_invisible(c: char) -> bool {
    // Joiners (U+200C and U+200D) are part of words and emoji.
    let is_format = matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}');
    is_format || (c.is_control() && !matches!(c, '\n' | '\t'))
}

/// A page with its frame.
pub(crate) fn document(console: &Console, page: Page, notice: Option<String>) -> Markup {
    let settings = console.settings();
    let frame = html! {
        a .skip href="#main" { "Skip to the content" }
        header .top {
            div {
                a .brand href="/" { img src="/static/icon.svg" alt="" width="24" height="24"; "Varve" }
                nav aria-label="Pages" {
                    @for (tab, path, name) in TABS.into_iter().filter(|(tab, ..)| console.is_private() || *tab != Tab::Access) {
                        a href=(path) aria-current=[(page.tab == Some(tab)).then_some("page")] { (name) }
                    }
                }
                span .target title=(settings.target) { (settings.target) }
            }
        }
        main #main tabindex="-1" {
            div #stale .note.warn role="status" hidden { "This page is out of date: the cluster or the console does not answer." }
            @if let Some(notice) = notice { div .note.good role="status" { p { (Visible(&notice)) } } }
            (page.content)
        }
    };
    let reload = html! {
        @if let Some(seconds) = page.reload_s { noscript { meta http-equiv="refresh" content=(seconds); } }
    };
    skeleton(&page.title, &reload, &frame)
}

/// Loads the first page after a login.
pub(crate) fn login_page() -> Markup {
    let refresh = html! { meta http-equiv="refresh" content="0;url=/"; };
    skeleton("Varve", &refresh, &html! { main { h1 { "Welcome" } p { a href="/" { "Open the console" } } } })
}

/// A page without navigation, for a refused request.
pub(crate) fn bare_page(message: &str, advice: &str) -> Markup {
    let retry = html! { a href="/" { "Try again" } };
    skeleton(message, &html! {}, &html! { main { h1 { (message) } p { (advice) } p { (retry) } } })
}

/// A problem as a page of its own.
pub(crate) fn problem_page(problem: Problem) -> Page {
    let content = html! {
        div .head { div { h1 { (Visible(&problem.message)) } p { (problem.advice) } } }
        div .actions { a .button href="/" { "Overview" } a .button href="/topics" { "Topics" } }
    };
    Page { status: problem.status, reload_s: None, tab: None, title: problem.message, content }
}

fn skeleton(title: &str, head: &Markup, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) @if title != "Varve" { " · Varve" } }
                link rel="icon" href="/static/icon.svg" type="image/svg+xml";
                link rel="stylesheet" href="/static/console.css";
                script src="/static/console.js" defer {}
                (head)
            }
            body { (body) }
        }
    }
}

/// The heading of a page.
pub(crate) struct Heading<'a> {
    /// The page above, with its address.
    pub(crate) above: Option<(&'a str, &'a str)>,
    /// The title: a sentence or a name.
    pub(crate) title: Markup,
    pub(crate) summary: Markup,
    /// Links and buttons.
    pub(crate) actions: Markup,
}

impl Render for Heading<'_> {
    fn render(&self) -> Markup {
        html! {
            div .head {
                div {
                    @if let Some((name, path)) = self.above { p .crumbs { a href=(path) { (name) } } }
                    h1 { (self.title) }
                    p { (self.summary) }
                }
                @if !self.actions.0.is_empty() { div .actions { (self.actions) } }
            }
        }
    }
}

/// A state in words, marked by a color and a shape.
pub(crate) fn state(severity: Severity, text: &str) -> Markup {
    html! { span class={ "state " (severity.class()) } { (text) } }
}

/// The severity of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Severity {
    Good,
    Warn,
    Bad,
    /// Neither good nor bad, for example a consumer group without members.
    Neutral,
}

impl Severity {
    fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Neutral => "off",
        }
    }
}

/// Formats a value; a dash if it is unknown.
pub(crate) fn or_dash<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| "–".to_owned(), format)
}

/// A column of a [`table`], with its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    /// Names its row.
    Name(&'static str),
    Text(&'static str),
    /// Aligned to the right.
    Number(&'static str),
}

/// A table whose rows become cards on narrow screens. `caption` is a whole `caption` element.
pub(crate) fn table<const N: usize>(
    caption: Markup,
    columns: [Column; N],
    rows: impl Iterator<Item = [Markup; N]>,
) -> Markup {
    html! {
        table .stack {
            (caption)
            thead {
                tr {
                    @for column in columns {
                        @match column {
                            Column::Name(name) | Column::Text(name) => { th scope="col" { (name) } }
                            Column::Number(name) => { th scope="col" .number { (name) } }
                        }
                    }
                }
            }
            tbody {
                @for cells in rows {
                    tr {
                        @for (column, cell) in columns.into_iter().zip(cells) {
                            @match column {
                                Column::Name(_) => { th scope="row" { (cell) } }
                                Column::Text(name) => { td data-label=(name) { (cell) } }
                                Column::Number(name) => { td .number data-label=(name) { (cell) } }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// A command to copy, with the flags for this cluster. Each word is quoted.
pub(crate) fn command(console: &Console, words: &[&str]) -> Markup {
    copyable(&command_line(console, words))
}

/// The text of a [`command`].
pub(crate) fn command_line(console: &Console, words: &[&str]) -> String {
    let mut line = format!("varve {}", quoted(words));
    let flags = &console.settings().command_flags;
    if !flags.is_empty() {
        line.push(' ');
        line.push_str(flags);
    }
    line
}

/// Words as a shell expects them.
pub(crate) fn quoted(words: &[&str]) -> String {
    words.iter().map(|word| shell_quote(word)).collect::<Vec<_>>().join(" ")
}

/// Lines for a shell, with a button that copies them.
pub(crate) fn copyable(lines: &str) -> Markup {
    html! {
        div .command { code { (Visible(lines)) } button .small type="button" data-copy=(lines) hidden { "Copy" } }
    }
}

/// A labelled text field.
pub(crate) fn field(name: &str, label: &str, value: &str, hint: &str) -> Markup {
    let hint_id = (!hint.is_empty()).then(|| format!("{name}-hint"));
    html! {
        div {
            label for=(name) { (label) }
            input #(name) name=(name) value=(value) autocomplete="off" aria-describedby=[hint_id.as_deref()];
            @if let Some(id) = &hint_id { p .hint #(id) { (hint) } }
        }
    }
}

/// A labelled list of options: values with their names.
pub(crate) fn choice(name: &str, label: &str, selected: &str, options: &[(&str, &str)]) -> Markup {
    html! {
        div {
            label for=(name) { (label) }
            select #(name) name=(name) {
                @for (value, text) in options { option value=(value) selected[*value == selected] { (text) } }
            }
        }
    }
}

/// An address with a query. Fields without a value are left out.
pub(crate) fn url(path: &str, query: &[(&str, &str)]) -> String {
    let fields = query.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// A hint below an empty list: there may be entries that the user is not allowed to see.
pub(crate) fn rights_hint(console: &Console, entries: &str) -> Markup {
    html! {
        @if console.is_private() {
            p .hint { "This list has only the " (entries) " that " a href="/access" { "your rights" } " let you see." }
        }
    }
}

/// Links to the other parts of a list.
pub(crate) fn pager(back: Option<(&str, String)>, next: Option<(&str, String)>) -> Markup {
    html! {
        @if back.is_some() || next.is_some() {
            nav .pager aria-label="More" {
                @if let Some((name, path)) = back { a .button href=(path) { (name) } } @else { span {} }
                @if let Some((name, path)) = next { a .button href=(path) { (name) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_text_is_shown_as_text() {
        let shown = |text| Visible(text).render().into_string();
        assert_eq!(shown("<script>alert(1)</script>"), "&lt;script&gt;alert(1)&lt;/script&gt;");
        assert_eq!(shown("a\u{1b}[2J"), "a<span class=\"escape\">\\u{1b}</span>[2J");
        assert_eq!(shown("\u{202e}\u{0}b\tc\n"), "<span class=\"escape\">\\u{202e}\\u{0}</span>b\tc\n");
        assert_eq!(
            shown("\u{feff}a\u{200b}"),
            "<span class=\"escape\">\\u{feff}</span>a<span class=\"escape\">\\u{200b}</span>"
        );
        assert_eq!(shown(""), "");
        let utf_16 = "a\0".repeat(5000);
        let utf_16 = Visible(&utf_16).render().into_string();
        assert_eq!(utf_16.matches("\\u{0}").count(), 5000);
        assert_eq!(utf_16.matches("<span").count(), COLORED_ESCAPES_MAX);
        let attribute = html! { p title=("\" onclick=\"x") {} }.into_string();
        assert_eq!(attribute, "<p title=\"&quot; onclick=&quot;x\"></p>");
    }

    #[test]
    fn addresses_are_encoded() {
        assert_eq!(url("/group", &[("name", "a&b/ü"), ("x", "")]), "/group?name=a%26b%2F%C3%BC");
        assert_eq!(url("/group", &[]), "/group");
    }

    #[test]
    fn problems_say_what_to_do() {
        let error = varve_types::ApiError::new(Reason::TopicExists, "topic <b> exists already");
        let problem = Problem::from(ClientError::from(error));
        assert_eq!(problem.status, StatusCode::CONFLICT);
        let shown = problem.render().into_string();
        assert!(
            shown.contains("Topic &lt;b&gt; exists already") && shown.contains("Choose another name."),
            "{shown}"
        );
    }

    #[test]
    fn change_without_an_answer_is_not_simply_repeated() {
        let error = |reason| ClientError::from(varve_types::ApiError::new(reason, "no answer"));
        for reason in [Reason::Deadline, Reason::ConnectionLost, Reason::CommitUnknown] {
            assert_eq!(Problem::of_change(error(reason)).advice, MAY_HAVE_HAPPENED, "{reason}");
            assert_ne!(Problem::from(error(reason)).advice, MAY_HAVE_HAPPENED, "{reason}");
        }
        assert_eq!(Problem::of_change(error(Reason::TopicExists)).advice, "Choose another name.");
    }
}
