//! The interface of a consistent-hashing implementation under test.

use althing_ring::{KeyHasher as _, Placement as _, RapidHash, Ring};

/// Sixteen hexadecimal digits.
pub(super) type Key = [u8; 16];

/// Virtual nodes per node, for the algorithms that have them.
pub(super) const POINTS_PER_NODE: usize = 160;

/// A consistent-hashing implementation. Nodes are numbers, from which their names are derived.
/// Measured methods are inlined into the timing loop, so that no implementation pays for an extra
/// call.
pub(super) trait Contestant: Sized + 'static {
    /// The name in the report.
    const NAME: &'static str;
    /// Maximum node count. Larger builds take minutes or exhaust memory.
    const NODES_MAX: u32 = u32::MAX;

    /// Builds the structure for the nodes `first..first + nodes`.
    fn build(first: u32, nodes: u32) -> Self;

    /// Returns the node that owns `key`.
    fn owner(&self, key: &Key) -> u32;

    /// Returns three distinct nodes for `key`, or `None` if replicas are not supported.
    fn three_replicas(&self, _key: &Key) -> Option<[u32; 3]> {
        None
    }

    /// Adds a node. Returns `false` if the structure can only be rebuilt.
    fn add(&mut self, _node: u32) -> bool {
        false
    }
}

/// An operation that is applied to each implementation type.
pub(super) trait Visitor {
    fn visit<C: Contestant>(&mut self);
}

/// Althing's ring with its default settings.
pub(super) struct Althing(pub(super) Ring<u32>);

impl Contestant for Althing {
    const NAME: &'static str = "althing-ring";

    fn build(first: u32, nodes: u32) -> Self {
        Self(Ring::new(first..first + nodes).expect("the node numbers are distinct"))
    }

    #[inline(always)]
    fn owner(&self, key: &Key) -> u32 {
        *self.0.owner(key).expect("there are nodes")
    }

    #[inline(always)]
    fn three_replicas(&self, key: &Key) -> Option<[u32; 3]> {
        let [one, two, three] = self.0.replica_array(key);
        Some([*one?, *two?, *three?])
    }

    fn add(&mut self, node: u32) -> bool {
        self.0.add(node).expect("the node number is new");
        true
    }
}

/// The lower bound for any hash-based lookup: one hash and one memory load.
pub(super) struct LowerBound(Vec<u32>);

impl Contestant for LowerBound {
    const NAME: &'static str = "bound: hash and one load";

    fn build(_first: u32, _nodes: u32) -> Self {
        let words = 512 * 1024 / size_of::<u32>() as u32;
        Self((0..words).map(|word| word.wrapping_mul(0x9e37_79b9)).collect())
    }

    #[inline(always)]
    fn owner(&self, key: &Key) -> u32 {
        self.load(RapidHash.hash_bytes(key))
    }
}

impl LowerBound {
    #[inline(always)]
    pub(super) fn load(&self, hash: u64) -> u32 {
        self.0[(hash >> 32) as usize & (self.0.len() - 1)]
    }
}

/// Returns pseudo-random keys that are the same in every run.
pub(super) fn keys(count: u64) -> Vec<Key> {
    let mix = |number: u64| RapidHash.hash_bytes(&number.to_le_bytes());
    let key = |number| format!("{:016x}", mix(number)).into_bytes().try_into().expect("16 digits");
    (0..count).map(key).collect()
}

/// Returns whether `C` matches the `--only` filter and supports this node count.
pub(super) fn is_selected<C: Contestant>(only: &str, nodes: u32) -> bool {
    nodes <= C::NODES_MAX && C::NAME.contains(only)
}

/// Asserts that lookup by hash and lookup by key return the same owner.
pub(super) fn assert_lookups_agree(ring: &Althing, keys: &[Key]) {
    for key in keys.iter().take(1000) {
        assert_eq!(ring.0.owner(key), ring.0.owner_of(ring.0.hash(key)));
    }
}
