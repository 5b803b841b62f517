//! Keys and values of records as text, JSON that can be folded, or hexadecimal numbers.

use std::fmt::Write;

use maud::{Markup, PreEscaped, html};

use crate::view::Visible;

/// JSON beyond this depth is not folded.
const DEPTH_MAX: usize = 32;
/// JSON with more values is not folded either, because browsers need seconds for 100,000 elements.
const VALUES_MAX: usize = 50_000;
/// Objects and arrays up to this depth are open at first.
const OPEN_DEPTH: usize = 3;
const HEX_COLUMNS: usize = 16;
/// Bytes in the preview of a value, which is cut to the width of the page.
const PREVIEW_BYTES: usize = 300;

/// How values are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// As JSON or text if the value is valid, otherwise as numbers.
    Auto,
    Text,
    Json,
    Hex,
}

impl Format {
    /// The options of a form, with their names.
    pub(crate) const OPTIONS: [(&'static str, &'static str); 4] =
        [("", "automatic"), ("text", "text"), ("json", "JSON"), ("hex", "hexadecimal")];

    pub(crate) fn parse(text: &str) -> Self {
        match text {
            "text" => Self::Text,
            "json" => Self::Json,
            "hex" => Self::Hex,
            _ => Self::Auto,
        }
    }
}

/// The first `bytes_max` bytes of a value, and the same as text if they are valid UTF-8.
fn cut(bytes: &[u8], bytes_max: usize) -> (&[u8], Option<&str>) {
    let shown = &bytes[..bytes.len().min(bytes_max)];
    let text = match std::str::from_utf8(shown) {
        Ok(text) => Some(text),
        // The cut may be inside of a character.
        Err(error) if shown.len() < bytes.len() && error.error_len().is_none() => {
            std::str::from_utf8(&shown[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    };
    (shown, text)
}

/// The start of a key or value, for one line.
pub(crate) fn preview(bytes: &[u8], format: Format) -> Markup {
    match (format, cut(bytes, PREVIEW_BYTES)) {
        (_, (_, Some(""))) => html! { span .absent { "empty" } },
        (Format::Text, (shown, None)) => html! { (Visible(&String::from_utf8_lossy(shown))) },
        (Format::Hex, (shown, _)) | (_, (shown, None)) => {
            let numbers: String = shown.iter().map(|byte| format!("{byte:02x} ")).collect();
            html! { (numbers) }
        }
        (_, (_, Some(text))) => html! { (Visible(text)) },
    }
}

/// Shows the first `bytes_max` bytes of a value.
pub(crate) fn value(bytes: &[u8], format: Format, bytes_max: usize) -> Markup {
    let (shown, text) = cut(bytes, bytes_max);
    // `bytes_max` is low in a list of records. There, it also limits the number of elements for JSON.
    let values_max = VALUES_MAX.min(bytes_max / 16);
    let as_json = || json(text.filter(|_| shown.len() == bytes.len())?, values_max);
    let as_text =
        |text: &str| html! { pre .value tabindex=[is_long(text).then_some("0")] { (Visible(text)) } };
    match (format, text) {
        (_, Some("")) => html! { p .value.absent { "empty" } },
        (Format::Hex, _) => hex(shown),
        (Format::Auto | Format::Json, Some(text)) => as_json().unwrap_or_else(|| as_text(text)),
        (Format::Text, Some(text)) => as_text(text),
        (Format::Text, None) => as_text(&String::from_utf8_lossy(shown)),
        (Format::Auto | Format::Json, None) => hex(shown),
    }
}

/// Whether the text gets a scrollbar, which the keyboard must reach.
fn is_long(text: &str) -> bool {
    text.len() > 1500 || text.lines().count() > 15
}

/// Offsets, bytes and printable characters.
fn hex(bytes: &[u8]) -> Markup {
    let mut lines = String::new();
    for (at, line) in bytes.chunks(HEX_COLUMNS).enumerate() {
        let numbers: String = line.iter().map(|byte| format!("{byte:02x} ")).collect();
        let printable = |byte: &u8| if matches!(*byte, b' '..=b'~') { char::from(*byte) } else { '.' };
        let text: String = line.iter().map(printable).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "{:08x}  {numbers:<48} {text}", at * HEX_COLUMNS);
    }
    html! { pre .value.hex tabindex="0" { (lines) } }
}

/// Formats a JSON object or array; `None` if the text is anything else, or has too many values. Names, numbers and
/// texts stay as they were written, which a parser would not preserve.
fn json(text: &str, values_max: usize) -> Option<Markup> {
    let mut parser = JsonParser { rest: text.trim(), values_left: values_max };
    if !parser.rest.starts_with(['{', '[']) {
        return None;
    }
    let shown = parser.value(0)?;
    parser.rest.is_empty().then(|| html! { div .value.json { (shown) } })
}

/// Parses a JSON text, and formats its values.
struct JsonParser<'a> {
    /// The text that was not parsed yet.
    rest: &'a str,
    values_left: usize,
}

impl<'a> JsonParser<'a> {
    /// A value, with the comma after it.
    fn value(&mut self, depth: usize) -> Option<Markup> {
        if depth > DEPTH_MAX {
            return None;
        }
        self.values_left = self.values_left.checked_sub(1)?;
        match self.rest.chars().next()? {
            '{' => self.members(depth, '}', "field"),
            '[' => self.members(depth, ']', "value"),
            '"' => self.string().map(|text| html! { span .text { (Visible(text)) } (self.comma()) }),
            _ => self.atom().map(|atom| html! { span .atom { (atom) } (self.comma()) }),
        }
    }

    fn comma(&self) -> &'static str {
        if self.rest.starts_with(',') { "," } else { "" }
    }

    /// An object or array, with the comma after it. Each member is a line.
    fn members(&mut self, depth: usize, end: char, noun: &str) -> Option<Markup> {
        let start = if end == '}' { "{" } else { "[" };
        self.take(start)?;
        let mut members = String::new();
        let mut count = 0;
        while !self.rest.starts_with(end) {
            if count > 0 {
                self.take(",")?;
            }
            let name = if end == '}' { Some(self.string()?) } else { None };
            if name.is_some() {
                self.take(":")?;
            }
            let value = self.value(depth + 1)?;
            let member = html! {
                span .member { @if let Some(name) = name { span .name { (Visible(name)) } ": " } (value) }
            };
            members.push_str(&member.into_string());
            count += 1;
        }
        self.take(end.encode_utf8(&mut [0; 4]))?;
        let comma = self.comma();
        if count == 0 {
            return Some(html! { (start) (end) (comma) });
        }
        let count = crate::display::text::plural(count, noun);
        Some(html! {
            details open[depth < OPEN_DEPTH] {
                summary { (start) span .folded { " " (count) " " (end) (comma) } }
                span .inner { (PreEscaped(members)) }
                (end) (comma)
            }
        })
    }

    /// Takes a token, and the spaces after it.
    fn take(&mut self, token: &str) -> Option<()> {
        self.rest = self.rest.strip_prefix(token)?.trim_start();
        Some(())
    }

    /// A text with its quotes, as it was written.
    fn string(&mut self) -> Option<&'a str> {
        let inside = self.rest.strip_prefix('"')?;
        let mut is_escaped = false;
        let end = inside.find(|c: char| {
            let is_end = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        })?;
        self.split(end + 2)
    }

    /// A number, `true`, `false` or `null`.
    fn atom(&mut self) -> Option<&'a str> {
        let end = self.rest.find(|c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c));
        let atom = &self.rest[..end.unwrap_or(self.rest.len())];
        let is_number = atom.parse::<f64>().is_ok() && atom.contains(|c: char| c.is_ascii_digit());
        if is_number || matches!(atom, "true" | "false" | "null") { self.split(atom.len()) } else { None }
    }

    fn split(&mut self, at: usize) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(at)?;
        self.rest = rest.trim_start();
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(bytes: &[u8], format: Format) -> String {
        value(bytes, format, 1000).into_string()
    }

    #[test]
    fn json_keeps_its_order_and_numbers() {
        let shown =
            shown(br#" {"b": 12345678901234567890.10, "a": ["<i>", {}, null], "b": ""} "#, Format::Auto);
        let text = shown.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"");
        let positions: Vec<_> = ["\"b\"", "12345678901234567890.10", "\"a\"", "\"<i>\"", "{}", "null"]
            .map(|part| text.find(part))
            .into();
        assert!(positions.is_sorted() && positions[0].is_some(), "{text}");
        assert!(shown.contains("3 fields") && !shown.contains("<i>"), "{shown}");
        // The comma after a folded value is inside of it, and would otherwise be a line of its own.
        assert!(shown.contains("],</details>") && !shown.contains("</details>,"), "{shown}");
    }

    #[test]
    fn previews_fit_on_a_line() {
        let shown = |bytes: &[u8], format| preview(bytes, format).into_string();
        assert_eq!(shown(b"<b>", Format::Auto), "&lt;b&gt;");
        assert_eq!(shown(b"\xff\x01", Format::Auto), "ff 01 ");
        assert_eq!(shown(b"ab", Format::Hex), "61 62 ");
        assert_eq!(shown("ä".repeat(1000).as_bytes(), Format::Json), "ä".repeat(PREVIEW_BYTES / 2));
        assert!(shown(b"", Format::Auto).contains("empty"));
    }

    #[test]
    fn anything_else_is_text() {
        for text in [
            "{",
            "{\"a\"}",
            "[1,]",
            "[1 2]",
            "{\"a\":1} x",
            "[tru]",
            "[nan]",
            "[\"a]",
            "5",
            "plain",
            "[\"\\\"]",
        ] {
            let shown = shown(text.as_bytes(), Format::Auto);
            assert!(shown.starts_with("<pre class=\"value\">"), "{text}: {shown}");
        }
        let deep = format!("{}{}", "[".repeat(400), "]".repeat(400));
        assert!(shown(deep.as_bytes(), Format::Json).starts_with("<pre"));
        let numbers =
            |count: usize| value(format!("[{}0]", "0,".repeat(count - 1)).as_bytes(), Format::Json, 16_000);
        assert!(numbers(999).into_string().contains("999 values"));
        assert!(numbers(1000).into_string().starts_with("<pre"));
    }

    #[test]
    fn binary_values_are_numbers() {
        let shown = shown(b"\xff\x00<b>", Format::Auto);
        assert!(shown.contains("00000000  ff 00 3c 62 3e ") && shown.contains("..&lt;b&gt;"), "{shown}");
    }

    #[test]
    fn long_values_are_cut_between_characters() {
        let cut = value("äää".as_bytes(), Format::Auto, 3).into_string();
        assert_eq!(cut, "<pre class=\"value\">ä</pre>");
        assert!(shown(b"", Format::Auto).contains("empty"));
    }
}
