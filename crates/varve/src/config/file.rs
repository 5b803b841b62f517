//! The syntax of the configuration file: a YAML mapping of keys to values, or to lists of values.

use std::collections::BTreeMap;

use granit_parser::{ErrorKind, Event, Marker, Parser, ScalarStyle, ScanError, StrInput};

const EXPECTED_LIST: &str = "expected a value or a list of values";

/// A setting of the file.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: String,
    /// The position of the key.
    pub(super) at: Marker,
    /// The text as it is written, also of `8400` and `true`. The items of a list are joined by commas.
    pub(super) value: Option<String>,
}

/// Reads all settings. Only the keys for which `takes_list` is true may have a list.
pub(super) fn parse(text: &str, takes_list: impl Fn(&str) -> bool) -> Result<Vec<Entry>, ScanError> {
    let mut reader = Reader { parser: Parser::new_from_str(text), anchors: BTreeMap::new() };
    let mut entries = Vec::new();
    loop {
        match reader.next()? {
            (Event::StreamEnd { .. }, _) => return Ok(entries),
            (Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. }, _) => {}
            (Event::MappingStart { .. }, _) if entries.is_empty() => entries = reader.mapping(&takes_list)?,
            (Event::MappingStart { .. }, at) => {
                return Err(ScanError::new(at, "expected only one document"));
            }
            (event, _) if is_null(&event) => {}
            (_, at) => return Err(ScanError::new(at, "expected settings")),
        }
    }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The values that aliases can refer to.
    anchors: BTreeMap<usize, Event<'a>>,
}

impl<'a> Reader<'a> {
    /// The next event and its position. An alias of a single value is replaced by that value.
    fn next(&mut self) -> Result<(Event<'a>, Marker), ScanError> {
        let next = self
            .parser
            .next()
            .ok_or_else(|| ScanError::new(Marker::default(), "unexpected end of the file"))?;
        let (mut event, span) = next.map_err(clarify)?;
        match event {
            Event::Scalar { anchor_id: anchor @ 1.., .. } => drop(self.anchors.insert(anchor, event.clone())),
            Event::Alias { anchor_id: anchor, .. } => {
                event = self.anchors.get(&anchor).cloned().unwrap_or(event)
            }
            _ => {}
        }
        Ok((event, span.start))
    }

    fn mapping(&mut self, takes_list: impl Fn(&str) -> bool) -> Result<Vec<Entry>, ScanError> {
        let mut entries = Vec::<Entry>::new();
        loop {
            let (key, at) = match self.next()? {
                (Event::MappingEnd { .. }, _) => return Ok(entries),
                (Event::Scalar { value: key, .. }, at) => (key.into_owned(), at),
                (_, at) => return Err(ScanError::new(at, "expected the name of a setting")),
            };
            if entries.iter().any(|entry| entry.key == key) {
                return Err(ScanError::new(at, format!("duplicate setting {key:?}")));
            }
            let value = match self.next()? {
                (event, _) if is_null(&event) => None,
                (Event::Scalar { value, .. }, _) => Some(value.into_owned()),
                (Event::SequenceStart { .. }, _) if takes_list(&key) => match self.list()? {
                    // Without values, as written by templates, the setting is not given.
                    values if values.is_empty() => continue,
                    values => Some(values.join(",")),
                },
                (_, at) if takes_list(&key) => return Err(ScanError::new(at, EXPECTED_LIST)),
                (_, at) => return Err(ScanError::new(at, "expected a single value")),
            };
            entries.push(Entry { key, at, value });
        }
    }

    fn list(&mut self) -> Result<Vec<String>, ScanError> {
        let mut values = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(values),
                (event, at) if is_null(&event) => return Err(ScanError::new(at, EXPECTED_LIST)),
                (Event::Scalar { value, .. }, _) => values.push(value.into_owned()),
                (_, at) => return Err(ScanError::new(at, EXPECTED_LIST)),
            }
        }
    }
}

/// Names the cause of an unclosed quote. The parser only reports what follows it.
fn clarify(error: ScanError) -> ScanError {
    match error.kind() {
        ErrorKind::InvalidQuotedScalarIndent => ScanError::new(*error.marker(), "unclosed quote"),
        _ => error,
    }
}

fn is_null(event: &Event<'_>) -> bool {
    let Event::Scalar { value: text, style: ScalarStyle::Plain { .. }, .. } = event else { return false };
    matches!(text.as_ref(), "" | "~" | "null" | "Null" | "NULL")
}
