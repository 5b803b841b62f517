//! The input of `varve produce`: reads files or standard input on a thread of their own, and splits them into records.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use clap::ValueEnum;
use memchr::memmem::Finder;
use tokio::sync::mpsc;
use varve_client::ProducerRecord;
use varve_types::Header;

use super::ProduceArgs;
use crate::failure::{Exit, Failure};
use crate::record_json::parse_record;

/// Size of a read from a file.
const FILE_CHUNK_BYTES: usize = 1024 * 1024;
/// Size of a read from a pipe, which has a buffer of this size.
const PIPE_CHUNK_BYTES: usize = 64 * 1024;
/// Number of chunks that are read ahead.
const READ_AHEAD_CHUNKS: usize = 4;
/// Maximum size of a record in the input: no batch can contain a larger one.
const RECORD_BYTES_MAX: usize = varve_types::RECORD_BYTES_SETTING_MAX;
/// Maximum size of a record as JSON, where a byte takes up to six, as in `\u0000`.
const JSON_BYTES_MAX: usize = 8 * RECORD_BYTES_MAX;

/// A part of the input.
#[derive(Debug)]
pub(super) enum Chunk {
    /// The next bytes of a source.
    Bytes(Bytes),
    /// The end of a source.
    EndOfSource,
}

/// A file or standard input.
struct Source {
    name: String,
    reader: Box<dyn Read + Send>,
    chunk_bytes: usize,
    /// Size in bytes, if known.
    len: Option<u64>,
}

/// The chunks of all sources.
pub(super) struct Input {
    chunks: mpsc::Receiver<Result<Chunk, Failure>>,
    /// Names of the sources, in order.
    pub(super) names: Vec<String>,
    /// Total size in bytes, if known.
    pub(super) len: Option<u64>,
}

impl Input {
    /// Opens all sources, so that a missing file is reported before anything is sent. Without paths, and for `-`, it
    /// reads standard input.
    ///
    /// # Errors
    /// If a file cannot be opened.
    pub(super) fn open(paths: &[PathBuf]) -> Result<Self, Failure> {
        let stdin = [PathBuf::from("-")];
        let paths = if paths.is_empty() { &stdin[..] } else { paths };
        let sources = paths.iter().map(|path| Source::open(path)).collect::<Result<Vec<_>, _>>()?;
        let names = sources.iter().map(|source| source.name.clone()).collect();
        let len = sources.iter().map(|source| source.len).sum();
        let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
        std::thread::Builder::new()
            .name("varve-input".into())
            .spawn(move || read_sources(sources, &sender))
            .map_err(|error| Failure::new(Exit::General, format!("cannot start a thread: {error}")))?;
        Ok(Self { chunks, names, len })
    }

    /// The next chunk. `None` at the end of the last source.
    ///
    /// # Errors
    /// If a source cannot be read.
    pub(super) async fn next(&mut self) -> Option<Result<Chunk, Failure>> {
        self.chunks.recv().await
    }
}

impl Source {
    fn open(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            let name = "standard input".to_owned();
            let reader = Box::new(io::stdin());
            return Ok(Self { name, reader, chunk_bytes: PIPE_CHUNK_BYTES, len: None });
        }
        let name = path.display().to_string();
        let failure = |error| Failure::file("read", &name, &error);
        let file = File::open(path).map_err(|error| {
            // Perhaps the argument is not a path, but the text to append.
            let hint = "text is read from standard input: `echo TEXT | varve produce TOPIC`";
            failure(error).hint_if_not_found(hint)
        })?;
        let metadata = file.metadata().map_err(failure)?;
        if metadata.is_dir() {
            return Err(Failure::new(Exit::General, format!("cannot read {name}: it is a directory")));
        }
        // Pipes, devices and files in /proc report no useful size.
        let has_len = metadata.is_file() && metadata.len() > 0;
        let (chunk_bytes, len) =
            if has_len { (FILE_CHUNK_BYTES, Some(metadata.len())) } else { (PIPE_CHUNK_BYTES, None) };
        // A pipe can be opened only once.
        let file = if metadata.is_file() { None } else { Some(file) };
        let reader = Box::new(InputFile { path: path.to_owned(), file });
        Ok(Self { name, reader, chunk_bytes, len })
    }

    fn read(&mut self) -> Result<Chunk, Failure> {
        let mut buffer = vec![0; self.chunk_bytes];
        loop {
            match self.reader.read(&mut buffer) {
                Ok(0) => return Ok(Chunk::EndOfSource),
                Ok(read) => {
                    buffer.truncate(read);
                    return Ok(Chunk::Bytes(buffer.into()));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Failure::file("read", &self.name, &error)),
            }
        }
    }
}

/// A file that is opened when it is read, unless it is open already. There can be more files than a process can have
/// open at the same time.
struct InputFile {
    path: PathBuf,
    file: Option<File>,
}

impl Read for InputFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut file = match self.file.take() {
            Some(file) => file,
            None => File::open(&self.path)?,
        };
        let read = file.read(buffer);
        self.file = Some(file);
        read
    }
}

/// Sends the chunks of all sources, until one cannot be read, or the command ends and drops the receiver.
fn read_sources(sources: Vec<Source>, chunks: &mpsc::Sender<Result<Chunk, Failure>>) {
    for mut source in sources {
        loop {
            let chunk = match source.read() {
                Ok(chunk) => chunk,
                Err(failure) => {
                    let _ = chunks.blocking_send(Err(failure));
                    return;
                }
            };
            let is_end = matches!(chunk, Chunk::EndOfSource);
            if chunks.blocking_send(Ok(chunk)).is_err() {
                return;
            }
            if is_end {
                break;
            }
        }
    }
}

/// Format of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum InputFormat {
    /// Each line, or text that ends with `--delimiter`, is a record.
    Line,
    /// Each file is a record.
    Raw,
    /// Each line is a JSON object.
    Json,
}

/// Splits chunks into records, and knows where each record was read.
pub(super) struct RecordReader {
    format: InputFormat,
    splitter: Splitter,
    /// The content of the current file, for [`InputFormat::Raw`].
    file: Vec<u8>,
    /// The last record of a source, which can lack a delimiter.
    last: Option<Bytes>,
    key_delimiter: Option<Finder<'static>>,
    headers: Vec<Header>,
    partition: Option<u32>,
    source_names: Vec<String>,
    /// Index of the first record of each source that has begun. A source begins when the previous one ends.
    source_starts: Vec<u64>,
    next_index: u64,
    /// Whether the first record is a line that ends with `\r`.
    has_carriage_return: bool,
}

/// The place where a record was read: `line 3 of events.log`.
pub(super) struct Position<'a> {
    format: InputFormat,
    source: &'a str,
    line: u64,
}

impl RecordReader {
    pub(super) fn new(args: &ProduceArgs, source_names: Vec<String>) -> Self {
        let splitter = match args.format {
            InputFormat::Line | InputFormat::Raw => {
                Splitter::new(args.delimiter.as_bytes(), RECORD_BYTES_MAX)
            }
            InputFormat::Json => Splitter::new(b"\n", JSON_BYTES_MAX),
        };
        Self {
            format: args.format,
            splitter,
            file: Vec::new(),
            last: None,
            key_delimiter: args.key_delimiter.as_ref().map(|key| Finder::new(key.as_bytes()).into_owned()),
            headers: args.headers.clone(),
            partition: args.partition,
            source_names,
            source_starts: vec![0],
            next_index: 0,
            has_carriage_return: false,
        }
    }

    /// Adds a chunk. Call it after [`RecordReader::next`] has returned `None`.
    ///
    /// # Errors
    /// If a record is too large.
    pub(super) fn push(&mut self, chunk: Chunk) -> Result<(), Failure> {
        match (chunk, self.format) {
            (Chunk::Bytes(bytes), InputFormat::Raw) => {
                self.file.extend_from_slice(&bytes);
                if self.file.len() > RECORD_BYTES_MAX {
                    return Err(self.too_large());
                }
            }
            (Chunk::Bytes(bytes), _) => self.splitter.push(bytes),
            (Chunk::EndOfSource, format) => {
                self.last = match format {
                    InputFormat::Raw => Some(std::mem::take(&mut self.file).into()),
                    InputFormat::Line | InputFormat::Json => self.splitter.finish(),
                };
                // All earlier records of this source have been returned.
                self.source_starts.push(self.next_index + u64::from(self.last.is_some()));
            }
        }
        Ok(())
    }

    /// The next complete record of the chunks so far.
    ///
    /// # Errors
    /// If it is too large, or is invalid JSON.
    pub(super) fn next(&mut self) -> Result<Option<ProducerRecord>, Failure> {
        let text = match self.splitter.next() {
            Ok(text) => text.or_else(|| self.last.take()),
            Err(TooLarge) => return Err(self.too_large()),
        };
        let Some(text) = text else { return Ok(None) };
        if self.next_index == 0 {
            self.has_carriage_return = self.format == InputFormat::Line && text.ends_with(b"\r");
        }
        let mut record = match self.format {
            InputFormat::Json => parse_record(&text).map_err(|problem| {
                let position = self.position(self.next_index);
                Failure::new(Exit::General, format!("{position} is not a valid record: {problem}"))
            })?,
            InputFormat::Line => self.split_key(text),
            InputFormat::Raw => ProducerRecord::new(text),
        };
        record.headers.extend(self.headers.iter().cloned());
        record.partition = self.partition;
        self.next_index += 1;
        Ok(Some(record))
    }

    /// Index of the record that [`RecordReader::next`] returned last, from 0.
    pub(super) fn last_index(&self) -> u64 {
        self.next_index.saturating_sub(1)
    }

    /// Whether the input probably has the line breaks of Windows, which leave `\r` at the end of each record.
    pub(super) fn has_carriage_return(&self) -> bool {
        self.has_carriage_return
    }

    /// Where the record with this index was read.
    pub(super) fn position(&self, index: u64) -> Position<'_> {
        // Several sources start at the same index if some are empty: the last one has the record.
        let source = self.source_starts.iter().rposition(|start| *start <= index).unwrap_or(0);
        let source = source.min(self.source_names.len() - 1);
        let line = index - self.source_starts[source] + 1;
        Position { format: self.format, source: &self.source_names[source], line }
    }

    fn too_large(&self) -> Failure {
        let position = self.position(self.next_index);
        let limit = self.splitter.text_bytes_max;
        let message = format!("{position} is too large: the limit for records is {limit} bytes");
        let failure = Failure::new(Exit::General, message);
        match self.format {
            InputFormat::Line => failure.hint("check --delimiter"),
            InputFormat::Raw | InputFormat::Json => failure,
        }
    }

    fn split_key(&self, text: Bytes) -> ProducerRecord {
        if let Some(delimiter) = &self.key_delimiter
            && let Some(key_len) = delimiter.find(&text)
        {
            let value_start = key_len + delimiter.needle().len();
            return ProducerRecord::new(text.slice(value_start..)).key(text.slice(..key_len));
        }
        ProducerRecord::new(text)
    }
}

impl fmt::Display for Position<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.format {
            InputFormat::Raw => f.write_str(self.source),
            InputFormat::Line | InputFormat::Json => write!(f, "line {} of {}", self.line, self.source),
        }
    }
}

/// Size of a record's key, value and headers.
pub(super) fn record_bytes(record: &ProducerRecord) -> usize {
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|header| header.name.len() + len(&header.value));
    len(&record.key) + len(&record.value) + headers.sum::<usize>()
}

/// The text up to the next delimiter is larger than any record can be.
#[derive(Debug, PartialEq, Eq)]
struct TooLarge;

/// Splits a stream of bytes at a delimiter. Copies only text that spans two chunks.
struct Splitter {
    delimiter: Finder<'static>,
    /// Maximum size of the text between two delimiters.
    text_bytes_max: usize,
    rest: Bytes,
    /// Length of the part of `rest` that is known to have no delimiter.
    searched: usize,
}

impl Splitter {
    /// `delimiter` must not be empty.
    fn new(delimiter: &[u8], text_bytes_max: usize) -> Self {
        let delimiter = Finder::new(delimiter).into_owned();
        Self { delimiter, text_bytes_max, rest: Bytes::new(), searched: 0 }
    }

    /// Adds bytes. Call it after [`Splitter::next`] has returned `None`.
    fn push(&mut self, bytes: Bytes) {
        if self.rest.is_empty() {
            self.rest = bytes;
            return;
        }
        // Copies the rest only when its buffer is full: a large record can arrive in thousands of chunks.
        let mut joined = BytesMut::from(std::mem::take(&mut self.rest));
        joined.extend_from_slice(&bytes);
        self.rest = joined.freeze();
    }

    /// The text before the next delimiter.
    fn next(&mut self) -> Result<Option<Bytes>, TooLarge> {
        let Some(found) = self.delimiter.find(&self.rest[self.searched..]) else {
            if self.rest.len() > self.text_bytes_max {
                return Err(TooLarge);
            }
            // The last bytes can be the beginning of a delimiter.
            self.searched = self.rest.len().saturating_sub(self.delimiter.needle().len() - 1);
            return Ok(None);
        };
        let text = self.rest.split_to(self.searched + found);
        let _ = self.rest.split_to(self.delimiter.needle().len());
        self.searched = 0;
        if text.len() > self.text_bytes_max { Err(TooLarge) } else { Ok(Some(text)) }
    }

    /// The text after the last delimiter, if it is not empty.
    fn finish(&mut self) -> Option<Bytes> {
        self.searched = 0;
        Some(std::mem::take(&mut self.rest)).filter(|rest| !rest.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &[u8], delimiter: &[u8], chunk: usize) -> Vec<Bytes> {
        let mut splitter = Splitter::new(delimiter, RECORD_BYTES_MAX);
        let mut pieces = Vec::new();
        for bytes in text.chunks(chunk) {
            splitter.push(Bytes::copy_from_slice(bytes));
            while let Some(piece) = splitter.next().expect("short") {
                pieces.push(piece);
            }
        }
        pieces.extend(splitter.finish());
        pieces
    }

    #[test]
    fn records_do_not_depend_on_chunks() {
        for chunk in 1..12 {
            assert_eq!(split(b"one\ntwo\n\nthree", b"\n", chunk), ["one", "two", "", "three"]);
            assert_eq!(split(b"one\ntwo\n", b"\n", chunk), ["one", "two"]);
            assert_eq!(split(b"a\r\nb\rc\r\n\r\n", b"\r\n", chunk), ["a", "b\rc", ""]);
            assert_eq!(split(b"aXXXbXX", b"XX", chunk), ["a", "Xb"]);
            assert!(split(b"", b"\n", chunk).is_empty());
        }
    }

    #[test]
    fn a_record_in_many_chunks_is_rarely_copied() {
        let mut splitter = Splitter::new(b"\n", JSON_BYTES_MAX);
        let mut copies = 0;
        for _ in 0..1000 {
            let before = splitter.rest.as_ptr();
            splitter.push(Bytes::from_static(&[b'x'; 1024]));
            copies += usize::from(splitter.rest.as_ptr() != before);
        }
        assert!(copies < 100, "{copies}");
    }

    #[test]
    fn input_without_delimiters_is_refused() {
        let mut splitter = Splitter::new(b"\n", RECORD_BYTES_MAX);
        splitter.push(vec![b'x'; RECORD_BYTES_MAX].into());
        assert_eq!(splitter.next(), Ok(None));
        splitter.push(Bytes::from_static(b"x"));
        assert_eq!(splitter.next(), Err(TooLarge));
    }
}
