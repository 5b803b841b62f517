//! The transactional producers that a connection or a stream has been allowed to write as.

use std::collections::VecDeque;
use std::sync::Arc;

use varve_broker::transactions::TransactionalProducer;
use varve_types::ProducerId;

/// Producers that are remembered. Most clients have one for each connection.
const PRODUCERS_MAX: usize = 8;

/// The last producers for which a coordinator has accepted a request of this client. Only the coordinator knows the owner
/// and the producer id of a transactional id, so no other producer may join an open transaction without asking it.
#[derive(Debug, Default)]
pub(crate) struct VerifiedProducers(VecDeque<(Arc<str>, ProducerId)>);

impl VerifiedProducers {
    pub(crate) fn contains(&self, producer: &TransactionalProducer) -> bool {
        self.0.iter().any(|(name, id)| *id == producer.id && *name == producer.name)
    }

    pub(crate) fn insert(&mut self, producer: &TransactionalProducer) {
        if !self.contains(producer) {
            self.0.truncate(PRODUCERS_MAX - 1);
            self.0.push_front((Arc::clone(&producer.name), producer.id));
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_types::ProducerEpoch;

    use super::*;

    fn producer(name: &str, id: i64) -> TransactionalProducer {
        TransactionalProducer { name: name.into(), id: ProducerId::new(id), epoch: ProducerEpoch::new(0) }
    }

    #[test]
    fn only_the_last_pairs_of_name_and_id_are_verified() {
        let mut verified = VerifiedProducers::default();
        (0..20).for_each(|id| verified.insert(&producer("own", id)));
        assert!(verified.contains(&producer("own", 19)));
        assert!(!verified.contains(&producer("own", 0)));
        assert!(!verified.contains(&producer("other", 19)));
    }
}
