//! Deprecated public names, kept so that existing programs compile and behave as before.

use crate::ring::ImplicitHasher;
use crate::{
    IntoNode, Jump, KeyHasher, Loads, LoadsError, Maglev, Memento, MultiProbe, Node, NodeName,
    OwnedRange, Rendezvous, Ring, RingError, Settings,
};

/// `RapidHash` with the feature `rapidhash`, and [`HashFn`](crate::HashFn) without it. Any crate in
/// the build can enable the feature and so change this type.
#[deprecated(since = "0.2.0", note = "use `RapidHash` or `HashFn`, which no feature changes")]
pub type DefaultHash = ImplicitHasher;

/// The former name of [`OwnedRange`].
#[deprecated(since = "0.2.0", note = "use `OwnedRange`")]
pub type Owned<'a, Id> = OwnedRange<'a, Id>;

impl<Id: NodeName, H: KeyHasher> Ring<Id, H> {
    /// The former name of [`Self::with_hasher`].
    #[deprecated(since = "0.2.0", note = "use `with_hasher`")]
    pub fn with<N: IntoNode<Id = Id>>(
        settings: Settings,
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(settings, hasher, nodes)
    }
}

impl<Id, H> Ring<Id, H> {
    /// The former name of [`Self::find_node`].
    #[deprecated(since = "0.2.0", note = "use `find_node`")]
    pub fn first_that(&self, hash: u64, accepts: impl FnMut(&Node<Id>) -> bool) -> Option<&Id> {
        self.find_node(hash, accepts)
    }
}

impl<Id: NodeName, H: KeyHasher> Jump<Id, H> {
    /// The former name of [`Self::with_hasher`].
    #[deprecated(since = "0.2.0", note = "use `with_hasher`")]
    pub fn with<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(hasher, nodes)
    }
}

impl<Id: NodeName, H: KeyHasher> Memento<Id, H> {
    /// The former name of [`Self::with_hasher`].
    #[deprecated(since = "0.2.0", note = "use `with_hasher`")]
    pub fn with<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(hasher, nodes)
    }
}

impl<Id: NodeName, H: KeyHasher> MultiProbe<Id, H> {
    /// The former name of [`Self::with_hasher`].
    #[deprecated(since = "0.2.0", note = "use `with_hasher`")]
    pub fn with<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(hasher, nodes)
    }
}

impl<Id: NodeName, H: KeyHasher> Rendezvous<Id, H> {
    /// The former name of [`Self::with_hasher`].
    #[deprecated(since = "0.2.0", note = "use `with_hasher`")]
    pub fn with<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(hasher, nodes)
    }
}

impl<Id: NodeName, H: KeyHasher> Maglev<Id, H> {
    /// The former name of [`Self::with_hasher`].
    #[deprecated(since = "0.2.0", note = "use `with_hasher`")]
    pub fn with<N: IntoNode<Id = Id>>(
        hasher: H,
        size_min: Option<u32>,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(hasher, size_min, nodes)
    }
}

impl<Id, H> Maglev<Id, H> {
    /// The former name of [`Self::table_size`].
    #[deprecated(since = "0.2.0", note = "use `table_size`")]
    pub fn places(&self) -> usize {
        self.table_size()
    }
}

impl<Id: Ord + Clone> Loads<Id> {
    /// The former name of [`Self::load`].
    #[deprecated(since = "0.2.0", note = "use `load`")]
    pub fn of(&self, id: &Id) -> u64 {
        self.load(id)
    }

    /// The former name of [`Self::assign`].
    #[deprecated(since = "0.2.0", note = "use `assign`")]
    pub fn place<'a, H: KeyHasher>(
        &mut self,
        ring: &'a Ring<Id, H>,
        key: impl AsRef<[u8]>,
    ) -> Result<&'a Id, LoadsError>
    where
        Id: NodeName,
    {
        self.assign(ring, key)
    }

    /// The former name of [`Self::assign_hash`].
    #[deprecated(since = "0.2.0", note = "use `assign_hash`")]
    pub fn place_hash<'a, H>(
        &mut self,
        ring: &'a Ring<Id, H>,
        hash: u64,
    ) -> Result<&'a Id, LoadsError> {
        self.assign_hash(ring, hash)
    }
}
