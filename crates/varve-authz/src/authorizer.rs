//! The current policy.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use varve_env::Blocking;

use crate::action::{Action, Object, OwnedObject};
use crate::cache::DecisionCache;
use crate::limits::INLINE_RULES_MAX;
use crate::policy::Policy;
use crate::rule::Decision;

/// Decides with the current policy, which can be replaced. Clones share it.
#[derive(Clone, Debug)]
pub struct Authorizer(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    current: RwLock<Arc<CachedPolicy>>,
    /// The generation of `current`, which streams read for each batch.
    generation: AtomicU64,
    changes: watch::Sender<u64>,
    blocking: Blocking,
}

/// A policy with its cached decisions. A compiled policy caches none.
#[derive(Debug)]
struct CachedPolicy {
    policy: Policy,
    cache: DecisionCache,
}

impl CachedPolicy {
    fn new(policy: Policy) -> Arc<Self> {
        Arc::new(Self { policy, cache: DecisionCache::default() })
    }

    /// Looks into the cache again: after a change of the policy, many waiting reads need the same decision.
    fn decide(&self, subject: &str, object: Object<'_>, action: Action) -> Decision {
        self.cache.get(subject, object, action).unwrap_or_else(|| {
            let decision = self.policy.decide(subject, object, action);
            self.cache.put(subject, object, action, decision.clone());
            decision
        })
    }
}

impl Authorizer {
    /// Starts with a policy.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self::with_blocking(policy, Blocking::Pool)
    }

    /// Starts with a policy. Expensive decisions run with `blocking`.
    pub(crate) fn with_blocking(policy: Policy, blocking: Blocking) -> Self {
        let (changes, _) = watch::channel(0);
        let current = RwLock::new(CachedPolicy::new(policy));
        Self(Arc::new(Inner { current, generation: AtomicU64::new(0), changes, blocking }))
    }

    /// Decides whether a subject may do this, and returns the reason. After many decisions in a row, this yields to
    /// other tasks, because a request can name thousands of objects. Decisions that need Casbin are cached, and run
    /// on another thread if they compare many rules.
    pub async fn decide(&self, subject: &str, object: Object<'_>, action: Action) -> Decision {
        consume_budget().await;
        let current = self.current();
        if current.policy.is_compiled() {
            return current.policy.decide(subject, object, action);
        }
        if let Some(decision) = current.cache.get(subject, object, action) {
            return decision;
        }
        let rules = current.policy.rule_count(subject, object);
        if rules <= INLINE_RULES_MAX {
            // A task yields after 128 units of its budget.
            for _ in 0..rules {
                consume_budget().await;
            }
            return current.decide(subject, object, action);
        }
        let subject = subject.to_owned();
        let object = OwnedObject::from(object);
        self.0.blocking.run(move || current.decide(&subject, object.borrowed(), action)).await
    }

    /// Decides as [`Self::decide`], for a stream that must end when a later policy denies the action.
    pub async fn stream_permission(
        &self,
        subject: &str,
        object: Object<'_>,
        action: Action,
    ) -> StreamPermission {
        // Read before the decision, so that a policy replaced in between triggers another decision.
        let generation = self.generation();
        let decision = self.decide(subject, object, action).await;
        let subject = subject.to_owned();
        let object = object.into();
        StreamPermission { authorizer: self.clone(), subject, object, action, generation, decision }
    }

    /// Replaces the policy, and notifies streams.
    pub fn replace(&self, policy: Policy) {
        let next = CachedPolicy::new(policy);
        let mut current = self.0.current.write().unwrap_or_else(PoisonError::into_inner);
        *current = next;
        // Changed under the lock, so that a reader of this generation gets this policy or a later one.
        let generation = self.0.generation.fetch_add(1, Ordering::Release) + 1;
        self.0.changes.send_replace(generation);
    }

    /// Number of replacements. A decision is valid until this changes.
    pub(crate) fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// Notifies of each replacement, for streams that wait for something else.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Accesses the current policy.
    pub fn with_policy<T>(&self, f: impl FnOnce(&Policy) -> T) -> T {
        f(&self.current().policy)
    }

    fn current(&self) -> Arc<CachedPolicy> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Whether a stream is allowed, according to the current policy.
#[derive(Debug)]
pub struct StreamPermission {
    authorizer: Authorizer,
    subject: String,
    object: OwnedObject,
    action: Action,
    generation: u64,
    decision: Decision,
}

impl StreamPermission {
    /// Returns the current decision. Only reads a number unless the policy was replaced.
    pub async fn decision(&mut self) -> &Decision {
        let generation = self.authorizer.generation();
        if generation != self.generation {
            self.decision = self.authorizer.decide(&self.subject, self.object.borrowed(), self.action).await;
            self.generation = generation;
        }
        &self.decision
    }

    /// Waits until the policy denies the action, and returns the decision. Returns immediately if it is denied
    /// now. Cancel safe.
    pub async fn until_denied(&mut self) -> Decision {
        // Subscribed before the decision, so that no replacement is missed.
        let mut changes = self.authorizer.changes();
        loop {
            if !self.decision().await.allowed {
                return self.decision.clone();
            }
            // The authorizer, which contains the sender, lives as long as this.
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
