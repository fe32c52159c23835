//! The routing table of exchanges that choose one destination for each message.

use std::sync::Arc;

use warren_proto::ids::{NodeId, Reference};
use warren_proto::table::TableRef;

use super::destinations::Destination;
use super::hashing::{HashOn, binding_weight, score};
use super::headers::HeaderLookup;
use crate::records::Balancing;
use crate::tree::ordered_map::OrderedMap;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BindingKey {
    created: Reference,
    weight: u16,
    key: Arc<[u8]>,
}

#[derive(Clone, Debug)]
pub(super) struct Balancer {
    balancing: Balancing,
    hash_on: HashOn,
    /// With the keys that each is bound by, oldest first; never none.
    destinations: OrderedMap<Destination, Arc<[BindingKey]>>,
}

impl Balancer {
    pub(super) fn new(balancing: Balancing, arguments: &[u8]) -> Self {
        let hash_on = HashOn::from_arguments(TableRef::new(arguments)).unwrap_or_default();
        Balancer { balancing, hash_on, destinations: OrderedMap::default() }
    }

    /// Adds or replaces a binding, or removes it if `created` is `None`.
    pub(super) fn set(&mut self, key: &Arc<[u8]>, destination: Destination, created: Option<Reference>) {
        let mut keys = self.destinations.remove(&destination).unwrap_or_default().to_vec();
        keys.retain(|other| other.key != *key);
        let weight = binding_weight(key).unwrap_or(1);
        keys.extend(created.map(|created| BindingKey { created, weight, key: key.clone() }));
        keys.sort();
        if !keys.is_empty() {
            self.destinations.insert(destination, keys.into());
        }
    }

    pub(super) fn len(&self) -> usize {
        self.destinations.len()
    }

    /// Whether equal routing keys always get the same destination.
    pub(super) fn depends_on_keys_only(&self) -> bool {
        match self.balancing {
            Balancing::Random | Balancing::LocalRandom => false,
            Balancing::ConsistentHash => self.hash_on == HashOn::RoutingKeys,
            Balancing::ModulusHash => true,
        }
    }

    /// The destination of a message published on `node`. Linear in the number of destinations.
    pub(super) fn choose(
        &self,
        node: Option<NodeId>,
        keys: &[&[u8]],
        message: Option<&dyn HeaderLookup>,
    ) -> Option<&Destination> {
        let all = || self.destinations.keys();
        match self.balancing {
            Balancing::Random => all().nth(index(fastrand::u64(..), self.len())?),
            Balancing::LocalRandom => {
                let local = || all().filter(|to| matches!(to, Destination::Queue(queue) if Some(queue.home) == node));
                local().nth(index(fastrand::u64(..), local().count())?)
            }
            Balancing::ModulusHash => all().nth(index(HashOn::RoutingKeys.hash(keys, None), self.len())?),
            Balancing::ConsistentHash => {
                let hash = self.hash_on.hash(keys, message);
                let scores = self.destinations.iter().map(|(to, bound)| (score(hash, to.name(), bound[0].weight), to));
                scores.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, to)| to)
            }
        }
    }
}

fn index(number: u64, len: usize) -> Option<usize> {
    number.checked_rem(len as u64).map(|index| index as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(balancer: &mut Balancer, name: &str, key: &str, created: Option<u64>) {
        balancer.set(&key.as_bytes().into(), Destination::Exchange(name.into()), created.map(Reference));
    }

    /// The destinations of 10,000 keys, a letter each.
    fn routes(balancer: &Balancer) -> String {
        (0..10_000).map(|key| balancer.choose(None, &[key.to_string().as_bytes()], None).unwrap().name()).collect()
    }

    fn one_to_three(balancing: Balancing) -> Balancer {
        let mut balancer = Balancer::new(balancing, &[]);
        assert!(balancer.choose(None, &[b"k"], None).is_none());
        set(&mut balancer, "a", "1", Some(1));
        set(&mut balancer, "c", "3", Some(2));
        balancer
    }

    #[test]
    fn keys_split_by_weight_and_move_only_to_a_new_destination() {
        let mut balancer = one_to_three(Balancing::ConsistentHash);
        let two = routes(&balancer);
        assert!((2200..=2800).contains(&two.matches('a').count()));
        set(&mut balancer, "b", "4", Some(3));
        let three = routes(&balancer);
        assert!((4700..=5300).contains(&three.matches('b').count()));
        assert!(two.chars().zip(three.chars()).all(|(old, new)| new == old || new == 'b'));
        set(&mut balancer, "b", "4", None);
        assert_eq!(routes(&balancer), two);
    }

    #[test]
    fn only_the_oldest_binding_of_a_destination_has_weight() {
        let mut balancer = one_to_three(Balancing::ConsistentHash);
        let before = routes(&balancer);
        set(&mut balancer, "c", "1", Some(3));
        assert_eq!(routes(&balancer), before);
        set(&mut balancer, "c", "3", None);
        assert!((4700..=5300).contains(&routes(&balancer).matches('a').count()));
    }

    #[test]
    fn keys_keep_their_destinations_across_versions() {
        let first = |balancing| routes(&one_to_three(balancing))[..24].to_owned();
        assert_eq!(
            [Balancing::ConsistentHash, Balancing::ModulusHash].map(first),
            ["ccacccccccaccccccccaaacc", "aacaccccaacaaaaaaaacacaa"]
        );
    }
}
