//! Output formats of records.

use std::io::{self, Write};

use clap::Args;
use varve_client::{ClientError, ConsumedBatch};

use crate::failure::Failure;
use crate::output::{Format, Output, one_line, stdout_columns};
use crate::record_json::ConsumedRecord;
use crate::text::EscapedBytes;
use crate::time::format_time;

/// Width of the key column. Longer keys shift the value.
const KEY_COLUMNS: usize = 16;
/// Width of all columns before the value, with the spaces between them: see [`table_line`].
const COLUMNS_BEFORE_VALUE: usize = 9 + 2 + 10 + 2 + 24 + 2 + KEY_COLUMNS + 2;
/// Minimum width of the value, even if the terminal is too narrow.
const VALUE_COLUMNS_MIN: usize = 20;

/// Flags for the format raw. The fields before the value are each followed by a tab.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Fields before the value, for -o raw")]
pub(crate) struct RawFormat {
    /// Text after each record in the format raw, with the escapes \n \r \t \0 and \xHH. It can be empty
    #[arg(long, value_name = "TEXT", default_value = "\\n", help_heading = None::<&'static str>)]
    delimiter: EscapedBytes,
    /// Print the partition
    #[arg(long)]
    print_partition: bool,
    /// Print the offset
    #[arg(long)]
    print_offset: bool,
    /// Print the append time
    #[arg(long)]
    print_time: bool,
    /// Print the headers, as NAME=VALUE,NAME=VALUE
    #[arg(long)]
    print_headers: bool,
    /// Print the key
    #[arg(long)]
    print_key: bool,
}

impl RawFormat {
    /// Checks that fields before the value are only requested for the format raw.
    pub(crate) fn check(&self, format: Format) -> Result<(), Failure> {
        if self.has_fields() && format != Format::Raw {
            let failure = Failure::usage("the --print flags require -o raw");
            return Err(failure.hint("the other formats print all fields"));
        }
        Ok(())
    }

    /// Whether there are fields before the value.
    fn has_fields(&self) -> bool {
        self.print_partition || self.print_offset || self.print_time || self.print_headers || self.print_key
    }
}

/// Writes records to standard output.
pub(crate) struct Renderer {
    format: Format,
    raw: RawFormat,
    value_columns: Option<usize>,
    written: u64,
}

impl Renderer {
    pub(crate) fn new(format: Format, raw: RawFormat) -> Self {
        let value_columns = stdout_columns()
            .map(|columns| columns.saturating_sub(COLUMNS_BEFORE_VALUE).max(VALUE_COLUMNS_MIN));
        Self { format, raw, value_columns, written: 0 }
    }

    /// Whether any record was written.
    pub(crate) fn has_written(&self) -> bool {
        self.written > 0
    }

    /// Writes the header of the format.
    pub(crate) fn begin(&mut self, out: &mut Output) -> Result<(), Failure> {
        match self.format {
            Format::Table => out.line(&table_line("PARTITION", "OFFSET", "APPENDED", "KEY", "VALUE")),
            Format::Json => out.write(|out| out.write_all(b"[")),
            Format::Jsonl | Format::Raw => Ok(()),
        }
    }

    /// Writes the wanted records of a batch. The inner result is an error if the batch is damaged. The records before
    /// the damage are written.
    pub(crate) fn batch(
        &mut self,
        out: &mut Output,
        batch: &ConsumedBatch,
    ) -> Result<Result<(), ClientError>, Failure> {
        let mut written = Ok(());
        let topic = batch.topic.as_str();
        let partition = batch.partition;
        let append_time_ms = batch.append_time.get();
        let decoded = batch.for_each(|record| {
            if written.is_ok() {
                written = self.record(out, &ConsumedRecord { topic, partition, append_time_ms, record });
            }
        });
        written.map(|()| decoded)
    }

    /// Writes one record.
    pub(crate) fn record(&mut self, out: &mut Output, consumed: &ConsumedRecord<'_>) -> Result<(), Failure> {
        let is_first = self.written == 0;
        self.written += 1;
        match self.format {
            Format::Raw => {
                out.write(|out| self.raw_record(out, consumed))?;
                out.write_unescaped(self.raw.delimiter.as_bytes())
            }
            Format::Jsonl => out.json_line(consumed),
            Format::Json => {
                out.write(|out| out.write_all(if is_first { b"\n" } else { b",\n" }))?;
                out.write(|out| Ok(serde_json::to_writer(out, consumed)?))
            }
            Format::Table => out.line(&self.table(consumed)),
        }
    }

    /// Writes the end of the format.
    pub(crate) fn end(&mut self, out: &mut Output) -> Result<(), Failure> {
        match self.format {
            Format::Json => out.write(|out| out.write_all(if self.written == 0 { b"]\n" } else { b"\n]\n" })),
            Format::Table | Format::Jsonl | Format::Raw => Ok(()),
        }
    }

    fn raw_record(&self, out: &mut dyn Write, consumed: &ConsumedRecord<'_>) -> io::Result<()> {
        if self.raw.has_fields() {
            self.fields(out, consumed)?;
        }
        out.write_all(consumed.record.value.unwrap_or_default())
    }

    fn fields(&self, out: &mut dyn Write, consumed: &ConsumedRecord<'_>) -> io::Result<()> {
        let raw = &self.raw;
        let record = &consumed.record;
        if raw.print_partition {
            write!(out, "{}\t", consumed.partition)?;
        }
        if raw.print_offset {
            write!(out, "{}\t", record.offset.get())?;
        }
        if raw.print_time {
            write!(out, "{}\t", format_time(consumed.append_time_ms))?;
        }
        if raw.print_headers {
            for (i, header) in record.headers.iter().enumerate() {
                write!(out, "{}{}=", if i == 0 { "" } else { "," }, header.name)?;
                out.write_all(header.value.unwrap_or_default())?;
            }
            out.write_all(b"\t")?;
        }
        if raw.print_key {
            out.write_all(record.key.unwrap_or_default())?;
            out.write_all(b"\t")?;
        }
        Ok(())
    }

    fn table(&self, consumed: &ConsumedRecord<'_>) -> String {
        let text = |bytes: Option<&[u8]>| {
            bytes.map_or_else(|| "-".into(), |b| one_line(&String::from_utf8_lossy(b)))
        };
        let mut value = text(consumed.record.value);
        if let Some(columns) = self.value_columns
            && value.chars().count() > columns
        {
            value = value.chars().take(columns - 1).chain(['…']).collect();
        }
        table_line(
            &consumed.partition.to_string(),
            &consumed.record.offset.get().to_string(),
            &format_time(consumed.append_time_ms),
            &text(consumed.record.key),
            &value,
        )
    }
}

fn table_line(partition: &str, offset: &str, appended: &str, key: &str, value: &str) -> String {
    let line = format!("{partition:>9}  {offset:>10}  {appended:<24}  {key:<KEY_COLUMNS$}  {value}");
    line.trim_end().to_owned()
}
