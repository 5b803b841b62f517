//! Members that subscribe to topics by a regular expression.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use regex::{Regex, RegexBuilder};
use varve_authz::{Action, Object};
use varve_groups::{PATTERN_BYTES_MAX, SUBSCRIBED_TOPICS_MAX, Subscription};
use varve_types::{ApiError, TopicName};

use super::types::MemberHeartbeat;
use crate::cpu_pool::Effort;
use crate::error::invalid;
use crate::local_topics::TopicMap;
use crate::{Broker, RequestContext};

/// The memory that a compiled expression may take, in bytes. Matching takes time in proportion to the length of a name.
const COMPILED_BYTES_MAX: usize = 1024 * 1024;

/// Patterns whose topics are cached.
const CACHED_PATTERNS_MAX: usize = 100;

/// The topics that match the patterns of consumers. They are cached until the topics change, because they are needed
/// for each heartbeat. Compiled expressions are not cached: each can take megabytes.
#[derive(Debug, Default)]
pub(crate) struct PatternCache(Mutex<HashMap<Arc<str>, Arc<MatchingTopics>>>);

/// The result of a pattern.
#[derive(Debug)]
struct MatchingTopics {
    /// The topics that were searched. A strong reference would keep the replicas of deleted topics in memory.
    searched: Weak<TopicMap>,
    names: BTreeSet<TopicName>,
}

impl PatternCache {
    fn get(&self, pattern: &str, topics: &Arc<TopicMap>) -> Option<Arc<MatchingTopics>> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cached.get(pattern).filter(|found| found.searched.ptr_eq(&Arc::downgrade(topics))).cloned()
    }

    /// Adds a result, and removes those of older topics.
    fn insert(&self, pattern: Arc<str>, found: &Arc<MatchingTopics>) {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cached.retain(|_, other| other.searched.ptr_eq(&found.searched));
        if cached.len() < CACHED_PATTERNS_MAX {
            cached.insert(pattern, Arc::clone(found));
        }
    }
}

impl Broker {
    /// The topics that a member subscribes to from this heartbeat on, and its pattern. `None` leaves both as they are.
    ///
    /// The pattern is evaluated with each heartbeat, so that the member gets new topics. It selects only topics that
    /// the member may consume.
    ///
    /// # Errors
    /// If the pattern is not a regular expression.
    pub(super) async fn resolve_topics(
        &self,
        ctx: &RequestContext,
        heartbeat: &MemberHeartbeat,
    ) -> Result<Option<(Vec<TopicName>, Option<Arc<str>>)>, ApiError> {
        let stored = match heartbeat.epoch {
            0 => Arc::default(),
            _ => self.stored_member(&heartbeat.group, &heartbeat.member).unwrap_or_default(),
        };
        let stored = &stored.subscription;
        let pattern = heartbeat.pattern.as_deref().map(Arc::from).or_else(|| stored.pattern.clone());
        let Some(pattern) = pattern.filter(|pattern| !pattern.is_empty()) else {
            return Ok(match (&heartbeat.topics, &stored.pattern) {
                (Some(topics), _) => Some((topics.clone(), None)),
                (None, Some(removed)) => Some((self.named_topics(ctx, stored, removed).await?, None)),
                (None, None) => None,
            });
        };
        let matching = self.matching_topics(ctx, &pattern).await?;
        // A set, because the member may also name topics that match the pattern.
        let mut topics: BTreeSet<TopicName> = match &heartbeat.topics {
            Some(topics) => topics.iter().cloned().collect(),
            None => {
                let former_pattern = stored.pattern.as_ref().unwrap_or(&pattern);
                self.named_topics(ctx, stored, former_pattern).await?.into_iter().collect()
            }
        };
        for name in &matching.names {
            if ctx.is_allowed(Action::Consume, Object::Topic(name.as_str())).await {
                topics.insert(name.clone());
            }
        }
        if topics.len() > SUBSCRIBED_TOPICS_MAX && heartbeat.epoch > 0 {
            // An error would end the consumer, which can continue with its topics.
            let group = &heartbeat.group;
            tracing::warn!(%group, %pattern, "the pattern of a consumer matches too many topics: it gets no new ones");
            topics = stored.topics.iter().filter_map(|topic| TopicName::new(topic).ok()).collect();
        }
        Ok(Some((topics.into_iter().collect(), Some(pattern))))
    }

    /// The topics that match a pattern, from the cache if the topics have not changed.
    async fn matching_topics(
        &self,
        ctx: &RequestContext,
        pattern: &Arc<str>,
    ) -> Result<Arc<MatchingTopics>, ApiError> {
        let topics = self.topics.all();
        if let Some(cached) = self.group_patterns.get(pattern, &topics) {
            return Ok(cached);
        }
        let search = {
            let pattern = Arc::clone(pattern);
            move || {
                let regex = compile(&pattern)?;
                let public = topics.values().filter(|topic| !topic.definition.is_internal());
                let names = public.map(|topic| &topic.name).filter(|name| regex.is_match(name.as_str()));
                let names = names.cloned().collect();
                Ok::<_, ApiError>(Arc::new(MatchingTopics { searched: Arc::downgrade(&topics), names }))
            }
        };
        let found = self.cpu_pool.run(ctx, Effort::Unknown, search).await?;
        self.group_patterns.insert(Arc::clone(pattern), &found);
        Ok(found)
    }

    /// The topics that a member has named: the stored ones without those that its former pattern has selected.
    async fn named_topics(
        &self,
        ctx: &RequestContext,
        stored: &Subscription,
        former_pattern: &Arc<str>,
    ) -> Result<Vec<TopicName>, ApiError> {
        let selected = self.matching_topics(ctx, former_pattern).await?;
        let stored = stored.topics.iter().filter_map(|topic| TopicName::new(topic).ok());
        let mut named: Vec<_> = stored.filter(|topic| !selected.names.contains(topic)).collect();
        // Usually none is left, and the pattern need not be compiled again.
        if named.is_empty() {
            return Ok(named);
        }
        // Some may be deleted topics that the pattern had selected: `selected` only has existing ones.
        let former_pattern = Arc::clone(former_pattern);
        let filter = move || {
            let regex = compile(&former_pattern)?;
            named.retain(|topic| !regex.is_match(topic.as_str()));
            Ok::<_, ApiError>(named)
        };
        self.cpu_pool.run(ctx, Effort::Unknown, filter).await
    }
}

/// Compiles an expression that has to match the whole name, as in Kafka.
fn compile(pattern: &str) -> Result<Regex, ApiError> {
    // Parsing takes up to some kilobytes of memory for each character, which the limit of the compiled expression does
    // not include.
    if pattern.len() > PATTERN_BYTES_MAX {
        let message = format!("a regular expression for topics has at most {PATTERN_BYTES_MAX} bytes");
        return Err(invalid("pattern", message));
    }
    let compile = |regex: &str| {
        RegexBuilder::new(regex).size_limit(COMPILED_BYTES_MAX).build().map_err(|error| {
            invalid("pattern", format!("{pattern:?} is not a regular expression for topics: {error}"))
        })
    };
    // The pattern must also be valid by itself. `a)|(?:b` is only valid inside the parentheses that are added below.
    compile(pattern)?;
    compile(&format!("^(?:{pattern})$"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, anyone, until, within};

    #[tokio::test]
    async fn cache_does_not_keep_deleted_topics() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let topic = Arc::downgrade(&broker.topics.known("events").unwrap());
        let matching = within(broker.matching_topics(&anyone(), &Arc::from("e.*"))).await.unwrap();
        let name = TopicName::new("events").unwrap();
        assert!(matching.names.contains(&name));
        within(broker.topics.delete(name)).await.unwrap();
        until("the topic is dropped", async || topic.upgrade().is_none().then_some(())).await;
    }

    #[test]
    fn patterns_match_whole_names() {
        let matches = |pattern, name| compile(pattern).unwrap().is_match(name);
        assert!(matches("a|b.*", "a") && matches("a|b.*", "bc") && matches("^a$", "a"));
        assert!(!matches("a|b.*", "ac") && !matches("a", "ba"));
        for invalid in ["(", "a)|(?:b", "a{1000}{1000}{1000}", "(?=a)", &"a".repeat(PATTERN_BYTES_MAX + 1)] {
            assert!(compile(invalid).is_err(), "{invalid}");
        }
    }
}
