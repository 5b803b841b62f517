//! Trace spans.

use crate::telemetry::TraceContext;
use opentelemetry::KeyValue;
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// The role of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// The client of a call.
    Client,
    /// The server of a call.
    Server,
    /// Producing a batch.
    Producer,
    /// Consuming records.
    Consumer,
    /// Internal work of a node.
    Internal,
}

/// A finished span.
#[derive(Clone, Debug)]
pub struct SpanRecord {
    /// Its context.
    pub context: TraceContext,
    /// Its parent; `None` for the root of a trace.
    pub parent: Option<TraceContext>,
    /// Its name.
    pub name: Cow<'static, str>,
    /// Its role.
    pub kind: SpanKind,
    /// Start time.
    pub start: SystemTime,
    /// End time.
    pub end: SystemTime,
    /// Its attributes.
    pub attributes: Vec<KeyValue>,
    /// Related spans that are not its parent.
    pub links: Vec<TraceContext>,
    /// The error, if it failed.
    pub error: Option<String>,
}

/// Receives finished spans. It must not block.
pub trait SpanSink: Send + Sync + fmt::Debug {
    /// Accepts a span, or drops it if there are too many.
    fn take(&self, span: SpanRecord);
}

/// Creates spans, and decides which traces are sampled.
#[derive(Clone, Debug, Default)]
pub struct Spans(Option<Arc<Recording>>);

#[derive(Debug)]
struct Recording {
    sink: Arc<dyn SpanSink>,
    /// A new trace is sampled if its random number is at most this.
    sampled_max: u64,
    /// Source of span ids: a counter with a random start, whose values are mixed.
    ids: AtomicU64,
}

impl Spans {
    /// Records nothing.
    #[must_use]
    pub fn off() -> Self {
        Self(None)
    }

    /// Sends spans to `sink`. `ratio` is the fraction of new traces that are sampled, from 0 to 1. Traces that
    /// are already sampled are always continued.
    #[must_use]
    pub fn new(sink: Arc<dyn SpanSink>, ratio: f64) -> Self {
        let mut seed = [0; 8];
        // Without entropy the ids start with the current time.
        if getrandom::fill(&mut seed).is_err() {
            let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
            seed = since_1970.map_or(1, |since| since.as_nanos() as u64).to_le_bytes();
        }
        let sampled_max = if ratio >= 1.0 { u64::MAX } else { (ratio.max(0.0) * u64::MAX as f64) as u64 };
        Self(Some(Arc::new(Recording { sink, sampled_max, ids: AtomicU64::new(u64::from_le_bytes(seed)) })))
    }

    /// Whether spans are recorded.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a span: as a child of `parent` if there is one, or else as a new trace if it is sampled.
    pub fn begin(
        &self,
        name: impl Into<Cow<'static, str>>,
        kind: SpanKind,
        parent: Option<TraceContext>,
    ) -> Span {
        let Some(recording) = &self.0 else { return Span(None) };
        if parent.is_none() && !recording.samples_new_trace() {
            return Span(None);
        }
        recording.start(name.into(), kind, parent, Vec::new())
    }

    /// Starts a new trace with links to other traces. It is sampled if there are links, because those traces are
    /// sampled too. Without links, the ratio of new traces decides.
    pub fn begin_linked(&self, name: &'static str, kind: SpanKind, links: Vec<TraceContext>) -> Span {
        let Some(recording) = &self.0 else { return Span(None) };
        if links.is_empty() && !recording.samples_new_trace() {
            return Span(None);
        }
        recording.start(name.into(), kind, None, links)
    }

    /// Records a span that has just ended, as a child of `parent`.
    pub fn record(
        &self,
        name: &'static str,
        parent: TraceContext,
        duration: Duration,
        attributes: Vec<KeyValue>,
    ) {
        let Some(recording) = &self.0 else { return };
        let end = SystemTime::now();
        let start = end.checked_sub(duration).unwrap_or(end);
        let Some(context) = TraceContext::new(parent.trace_id(), recording.random_id()) else { return };
        recording.sink.take(SpanRecord {
            context,
            parent: Some(parent),
            name: name.into(),
            kind: SpanKind::Internal,
            start,
            end,
            attributes,
            links: Vec::new(),
            error: None,
        });
    }
}

impl Recording {
    fn start(
        self: &Arc<Self>,
        name: Cow<'static, str>,
        kind: SpanKind,
        parent: Option<TraceContext>,
        links: Vec<TraceContext>,
    ) -> Span {
        let trace = parent.map_or_else(
            || u128::from(self.random_id()) << 64 | u128::from(self.random_id()),
            TraceContext::trace_id,
        );
        let Some(context) = TraceContext::new(trace, self.random_id()) else { return Span(None) };
        Span(Some(Box::new(OpenSpan {
            recording: Arc::clone(self),
            context,
            parent,
            name,
            kind,
            timer: Instant::now(),
            start: SystemTime::now(),
            attributes: Vec::new(),
            links,
            error: None,
        })))
    }

    /// Returns a non-zero pseudo-random number: SplitMix64 (Steele, Lea and Flood, 2014).
    fn random_id(&self) -> u64 {
        let mut z = self.ids.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)).max(1)
    }

    fn samples_new_trace(&self) -> bool {
        self.sampled_max == u64::MAX || (self.sampled_max > 0 && self.random_id() <= self.sampled_max)
    }
}

/// A span in progress. It ends when it is dropped. It is empty if it is not sampled.
#[derive(Debug, Default)]
#[must_use = "a span ends when it is dropped"]
pub struct Span(Option<Box<OpenSpan>>);

#[derive(Debug)]
struct OpenSpan {
    recording: Arc<Recording>,
    context: TraceContext,
    parent: Option<TraceContext>,
    name: Cow<'static, str>,
    kind: SpanKind,
    /// Measures the duration, because the wall clock can jump.
    timer: Instant,
    start: SystemTime,
    attributes: Vec<KeyValue>,
    links: Vec<TraceContext>,
    error: Option<String>,
}

impl Span {
    /// Returns an empty span.
    pub fn none() -> Self {
        Self(None)
    }

    /// Its context, for child spans; `None` if it is not sampled.
    #[must_use]
    pub fn context(&self) -> Option<TraceContext> {
        self.0.as_ref().map(|open| open.context)
    }

    /// Adds an attribute, which is only computed if the span is sampled.
    pub fn set(&mut self, attribute: impl FnOnce() -> KeyValue) {
        if let Some(open) = &mut self.0 {
            open.attributes.push(attribute());
        }
    }

    /// Marks the span as failed.
    pub fn fail(&mut self, error: impl FnOnce() -> String) {
        if let Some(open) = &mut self.0 {
            open.error = Some(error());
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let Some(open) = self.0.take() else { return };
        let OpenSpan { recording, context, parent, name, kind, timer, start, attributes, links, error } =
            *open;
        let end = start + timer.elapsed();
        recording.sink.take(SpanRecord { context, parent, name, kind, start, end, attributes, links, error });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[derive(Debug, Default)]
    struct RecordedSpans(Mutex<Vec<SpanRecord>>);

    impl SpanSink for RecordedSpans {
        fn take(&self, span: SpanRecord) {
            self.0.lock().expect("no panic").push(span);
        }
    }

    #[test]
    fn child_spans_belong_to_the_same_trace() {
        let recorded = Arc::new(RecordedSpans::default());
        let spans = Spans::new(Arc::clone(&recorded) as Arc<dyn SpanSink>, 1.0);
        let mut outer = spans.begin("outer", SpanKind::Server, None);
        outer.set(|| KeyValue::new("a", 1));
        let context = outer.context().expect("the trace is sampled");
        spans.record("stage", context, Duration::from_millis(1), Vec::new());
        drop(outer);
        let recorded = recorded.0.lock().expect("no panic");
        let [stage, outer] = recorded.as_slice() else { panic!("two spans: {recorded:?}") };
        assert_eq!((stage.parent, stage.context.trace_id()), (Some(outer.context), outer.context.trace_id()));
        assert!(stage.start < stage.end && outer.parent.is_none());
    }

    #[test]
    fn traces_are_continued_or_sampled_by_ratio() {
        let recorded = Arc::new(RecordedSpans::default());
        let spans = Spans::new(Arc::clone(&recorded) as Arc<dyn SpanSink>, 0.0);
        assert_eq!(spans.begin("root", SpanKind::Server, None).context(), None);
        let parent = TraceContext::new(7, 9).expect("not 0");
        let child = spans.begin("child", SpanKind::Server, Some(parent));
        assert_eq!(child.context().map(TraceContext::trace_id), Some(7));
        let some = Spans::new(recorded, 0.25);
        let sampled =
            (0..4000).filter(|_| some.begin("x", SpanKind::Server, None).context().is_some()).count();
        assert!((700..1300).contains(&sampled), "{sampled} of 4000");
    }

    #[test]
    fn off_records_nothing() {
        let spans = Spans::off();
        let parent = TraceContext::new(7, 9);
        assert_eq!(spans.begin("x", SpanKind::Server, parent).context(), None);
    }
}
