//! Standard output and standard error: output formats, tables, colors, and properties of the terminal.
//!
//! Records, names and error messages come from other people. Their control characters are escaped here before they
//! reach a terminal, which would otherwise execute them.

use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write, stderr, stdin, stdout};
use std::os::fd::AsFd;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe;

use crate::failure::Failure;

const BUFFER_BYTES: usize = 256 * 1024;

/// Colors and styles of ANSI terminals.
const BOLD: &str = "1";
const RED: &str = "31";
const GREEN: &str = "32";
const YELLOW: &str = "33";
const CYAN: &str = "36";
const BOLD_RED: &str = "1;31";

/// Moves the cursor to the top left of an ANSI terminal, and clears the screen.
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[2J";

/// Format of a command's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Aligned columns or lines of text.
    Table,
    /// One JSON document.
    Json,
    /// One JSON document per line.
    Jsonl,
    /// Only the values, one per line.
    Raw,
}

impl Format {
    fn from_name(name: &str) -> Self {
        match name {
            "json" => Self::Json,
            "jsonl" => Self::Jsonl,
            "raw" => Self::Raw,
            _ => Self::Table,
        }
    }
}

/// Parses any format.
pub(crate) fn any_format() -> impl TypedValueParser<Value = Format> {
    PossibleValuesParser::new(["table", "json", "jsonl", "raw"]).map(|name| Format::from_name(&name))
}

/// Parses any format but `raw`.
pub(crate) fn table_json_or_jsonl() -> impl TypedValueParser<Value = Format> {
    PossibleValuesParser::new(["table", "json", "jsonl"]).map(|name| Format::from_name(&name))
}

/// Parses `table` or `json`.
pub(crate) fn table_or_json() -> impl TypedValueParser<Value = Format> {
    PossibleValuesParser::new(["table", "json"]).map(|name| Format::from_name(&name))
}

/// Buffered standard output. Call [`Output::flush`] before a command waits or ends.
pub(crate) struct Output {
    buffer: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    has_color: bool,
}

impl Output {
    /// Locks standard output.
    pub(crate) fn new() -> Self {
        let buffer = BufWriter::with_capacity(BUFFER_BYTES, stdout().lock());
        let is_terminal = stdout().is_terminal();
        Self { buffer, is_terminal, has_color: has_color(is_terminal) }
    }

    /// Prints the result of a command, and flushes: `value` as JSON, or else what `text` writes.
    pub(crate) fn print(
        mut self,
        format: Format,
        value: &impl Serialize,
        text: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match format {
            Format::Json => self.json(value)?,
            Format::Jsonl => self.json_line(value)?,
            Format::Table | Format::Raw => text(&mut self)?,
        }
        self.flush()
    }

    /// Like [`Output::print`], for a list. [`Format::Jsonl`] prints one line for each row.
    pub(crate) fn print_list<T: Serialize>(
        mut self,
        format: Format,
        rows: &[T],
        text: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if format != Format::Jsonl {
            return self.print(format, &rows, text);
        }
        rows.iter().try_for_each(|row| self.json_line(row))?;
        self.flush()
    }

    /// Like [`Output::print_list`], with a table as the text. [`Format::Raw`] prints only its first column.
    pub(crate) fn print_table<T: Serialize, C: IntoIterator<Item = String>>(
        self,
        format: Format,
        rows: &[T],
        columns: &[Column],
        cells: impl Fn(&T) -> C,
    ) -> Result<(), Failure> {
        self.print_list(format, rows, |out| {
            if format == Format::Raw {
                let mut names = rows.iter().filter_map(|row| cells(row).into_iter().next());
                return names.try_for_each(|name| out.line(&name));
            }
            let mut table = Table::new(columns);
            rows.iter().for_each(|row| table.row(cells(row)));
            table.write(out)
        })
    }

    /// Clears the screen, so that the output replaces the previous one. Does nothing if standard output is not a
    /// terminal.
    pub(crate) fn clear_screen(&mut self) -> Result<(), Failure> {
        if self.is_terminal { self.write_unescaped(CLEAR_SCREEN.as_bytes()) } else { Ok(()) }
    }

    /// Writes a line that begins with a state such as `healthy`, in the color of the state.
    pub(crate) fn state_line(&mut self, text: &str) -> Result<(), Failure> {
        match state_color(text) {
            Some(color) if self.has_color => self.colored_line(&colored(&one_line(text), color)),
            _ => self.line(text),
        }
    }

    /// Writes with a function. On a terminal, control characters other than line breaks and tabs are escaped. Files and
    /// pipes get the bytes as they are.
    pub(crate) fn write(
        &mut self,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let written = match self.is_terminal {
            true => write(&mut EscapingWriter(&mut self.buffer)),
            false => write(&mut self.buffer),
        };
        written.map_err(|error| Failure::stdout(&error))
    }

    /// Writes bytes that come from this program or from its command line, with their control characters.
    pub(crate) fn write_unescaped(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.buffer.write_all(bytes).map_err(|error| Failure::stdout(&error))
    }

    /// Writes a line. On a terminal, all its control characters are escaped.
    pub(crate) fn line(&mut self, line: &str) -> Result<(), Failure> {
        match self.is_terminal {
            true => self.write(|out| writeln!(out, "{}", one_line(line))),
            false => self.write(|out| writeln!(out, "{line}")),
        }
    }

    /// Writes a line with colors, whose text is already escaped.
    fn colored_line(&mut self, line: &str) -> Result<(), Failure> {
        self.write_unescaped(format!("{line}\n").as_bytes())
    }

    /// Writes an indented JSON document.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        self.write(|out| {
            serde_json::to_writer_pretty(&mut *out, value)?;
            out.write_all(b"\n")
        })
    }

    /// Writes a JSON document on one line.
    pub(crate) fn json_line(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        self.write(|out| {
            serde_json::to_writer(&mut *out, value)?;
            out.write_all(b"\n")
        })
    }

    /// Writes the buffered data.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        self.buffer.flush().map_err(|error| Failure::stdout(&error))
    }
}

/// Applies [`printable`] to each write.
struct EscapingWriter<W>(W);

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(printable(bytes).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Waits until the reader of standard output has closed it, and returns the failure that a write would then cause.
/// Never returns if standard output is a file.
pub(crate) async fn stdout_closed() -> Failure {
    let closed = async {
        // Only waited for, never written to. So it need not be a pipe, and it stays in blocking mode.
        let output = stdout().as_fd().try_clone_to_owned()?;
        pipe::Sender::from_owned_fd_unchecked(output)?.ready(Interest::ERROR).await
    };
    match closed.await {
        Ok(_) => Failure::stdout(&io::Error::from(io::ErrorKind::BrokenPipe)),
        Err(_) => std::future::pending().await,
    }
}

/// A column of a [`Table`], with its name.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Column {
    Text(&'static str),
    /// Aligned to the right.
    Number(&'static str),
    /// States, which have colors on a terminal.
    State(&'static str),
}

impl Column {
    fn name(self) -> &'static str {
        match self {
            Self::Text(name) | Self::Number(name) | Self::State(name) => name,
        }
    }
}

/// A table with aligned columns.
pub(crate) struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A table with these columns.
    pub(crate) fn new(columns: &[Column]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new() }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(|cell| one_line(&cell)).collect());
    }

    pub(crate) fn write(&self, out: &mut Output) -> Result<(), Failure> {
        self.lines(out.has_color).iter().try_for_each(|line| out.colored_line(line))
    }

    fn lines(&self, has_color: bool) -> Vec<String> {
        let widths: Vec<usize> = (0..self.columns.len()).map(|index| self.width(index)).collect();
        let mut header = String::new();
        for (column, width) in self.columns.iter().zip(&widths) {
            let color = if has_color { Some(BOLD) } else { None };
            push_cell(&mut header, *column, column.name(), *width, color);
        }
        let mut lines = vec![header.trim_end().to_owned()];
        for row in &self.rows {
            let mut line = String::new();
            for ((column, width), cell) in self.columns.iter().zip(&widths).zip(row) {
                let color = match column {
                    Column::State(_) if has_color => state_color(cell),
                    _ => None,
                };
                push_cell(&mut line, *column, cell, *width, color);
            }
            lines.push(line.trim_end().to_owned());
        }
        lines
    }

    /// Number of characters of the longest cell in a column.
    fn width(&self, index: usize) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(index)).map(|cell| cell.chars().count());
        cells.max().unwrap_or(0).max(self.columns[index].name().len())
    }
}

/// Adds a cell with the width of its column, and the space before the next column.
fn push_cell(line: &mut String, column: Column, cell: &str, width: usize, color: Option<&str>) {
    let padding = " ".repeat(width.saturating_sub(cell.chars().count()));
    let cell = match color {
        Some(color) => colored(cell, color),
        None => cell.to_owned(),
    };
    match column {
        Column::Number(_) => line.extend([padding, cell]),
        Column::Text(_) | Column::State(_) => line.extend([cell, padding]),
    }
    line.push_str("  ");
}

/// A cell for a value that can be missing.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

/// The color of a text that begins with a state: green if all is well, red for a failure, yellow for a state that needs
/// attention.
fn state_color(text: &str) -> Option<&'static str> {
    match text.split([',', ':']).next().unwrap_or_default() {
        "" | "-" | "empty" | "unknown" | "voter" | "learner" => None,
        "ok" | "healthy" | "ready" | "active" | "stable" | "yes" => Some(GREEN),
        "unhealthy" | "not ready" | "lost" | "no" | "no leader" => Some(RED),
        "leader" => Some(BOLD),
        _ => Some(YELLOW),
    }
}

fn colored(text: &str, color: &str) -> String {
    format!("\u{1b}[{color}m{text}\u{1b}[0m")
}

/// Whether standard error is a terminal.
pub(crate) fn stderr_is_terminal() -> bool {
    stderr().is_terminal()
}

/// Whether a progress bar can be drawn on standard error. A background job would draw over the command line of the
/// shell.
pub(crate) fn can_draw_progress() -> bool {
    let is_in_background = tcgetpgrp(stderr()).is_ok_and(|foreground| foreground != getpgrp());
    stderr_is_terminal() && !is_in_background
}

/// Whether a command can ask the user a question.
pub(crate) fn is_interactive() -> bool {
    stdin().is_terminal() && stderr_is_terminal()
}

/// Width of the terminal in columns. `None` if standard output is not a terminal.
pub(crate) fn stdout_columns() -> Option<usize> {
    if !stdout().is_terminal() {
        return None;
    }
    match rustix::termios::tcgetwinsize(stdout()).ok()?.ws_col {
        // The terminal does not know its size.
        0 => None,
        columns => Some(columns.into()),
    }
}

/// Whether standard error supports colors, and the user wants them.
pub(crate) fn stderr_has_color() -> bool {
    has_color(stderr_is_terminal())
}

/// Whether to use colors: only on a terminal that supports them, and unless `NO_COLOR` (no-color.org) is set.
fn has_color(is_terminal: bool) -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_terminal && !is_set("NO_COLOR") && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Prints an error and a hint to standard error, one line each.
pub(crate) fn print_error(message: &str, hint: Option<&str>) {
    let has_color = stderr_has_color();
    let label = |text: &str, color| if has_color { colored(text, color) } else { text.to_owned() };
    // Standard error may be closed. `eprintln!` would panic.
    let mut out = stderr().lock();
    let _ = writeln!(out, "{} {}", label("error:", BOLD_RED), one_line(message));
    if let Some(hint) = hint {
        let _ = writeln!(out, "{} {}", label("hint:", CYAN), one_line(hint));
    }
}

/// Prints a warning to standard error, on one line.
pub(crate) fn print_warning(message: &str) {
    let _ = writeln!(stderr(), "warning: {}", one_line(message));
}

/// Escapes control characters, so that text from elsewhere stays on one line and cannot control the terminal.
pub(crate) fn one_line(text: &str) -> String {
    escape(text.as_bytes(), &[])
}

/// Like [`one_line`], but keeps line breaks and tabs.
pub(crate) fn printable(bytes: &[u8]) -> String {
    escape(bytes, &['\n', '\t'])
}

/// Escapes the control characters that are not in `kept`, and bytes that are not UTF-8. Characters get the escapes of
/// JSON, so that a JSON document stays valid.
fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                _ if !c.is_control() || kept.contains(&c) => text.push(c),
                '\n' | '\r' | '\t' => text.extend(c.escape_default()),
                _ => text.push_str(&format!("\\u{:04x}", u32::from(c))),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(&[Column::Text("NAME"), Column::Number("RECORDS")]);
        table.row(["events".into(), "7".into()]);
        table.row(["a\nb".into(), "1,234,567".into()]);
        assert_eq!(table.lines(false), ["NAME      RECORDS", "events          7", "a\\nb    1,234,567"]);
    }

    #[test]
    fn colors_do_not_change_the_alignment() {
        let mut table = Table::new(&[Column::State("STATE"), Column::Number("RECORDS")]);
        table.row(["ok".into(), "7".into()]);
        table.row(["no leader, failed on 2".into(), "10".into()]);
        let without_colors = |line: String| {
            [BOLD, GREEN, RED, "0"]
                .iter()
                .fold(line, |line, color| line.replace(&format!("\u{1b}[{color}m"), ""))
        };
        let colored = table.lines(true);
        assert!(colored[1].starts_with("\u{1b}[32mok\u{1b}[0m "), "{colored:?}");
        assert!(colored[2].starts_with("\u{1b}[31mno leader, "), "{colored:?}");
        assert_eq!(colored.into_iter().map(without_colors).collect::<Vec<_>>(), table.lines(false));
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(one_line("a\nb\u{1b}[2J\tü"), "a\\nb\\u001b[2J\\tü");
        assert_eq!(printable(b"a\n\tb\r\x7f\xc2\x9b\x9b\xc3\xbc"), "a\n\tb\\r\\u007f\\u009b\\x9bü");
    }
}
