//! Decides whether the order of a collection is a part of its value. serde has one form for lists
//! and sets, so only the name of a type tells them apart.

use std::any::type_name;
use std::collections::VecDeque;

/// The ends of the paths of lists. Their items do not decide.
const LISTS: [&str; 8] = [
    "Vec",
    "VecDeque",
    "Vector",
    "LinkedList",
    "IndexMap",
    "IndexSet",
    "LinkedHashMap",
    "LinkedHashSet",
];
/// Parts of the paths of the collections and iterators whose order can differ between equal values.
/// The last two hide the collection.
const UNORDERED: [&str; 12] = [
    "HashMap",
    "HashSet",
    "hash::",
    "hash_map::",
    "hash_set::",
    "hashbrown::",
    "dashmap::",
    "papaya::",
    "flurry::",
    "Heap",
    "__SerializeWith",
    "dyn ",
];
const POINTERS: [&str; 4] = ["&", "alloc::boxed::Box<", "alloc::sync::Arc<", "alloc::rc::Rc<"];

/// Which order a digest depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// That of the standard library's lists. Such digests are stored, so this never changes.
    OfLists,
    UnlessUnordered,
}

impl Order {
    /// Takes the type of a sequence that serde gets as a whole.
    pub(crate) fn counts_in_collected(self, name: &str) -> bool {
        let lists = [type_name::<&Vec<()>>(), type_name::<&VecDeque<()>>(), type_name::<&[()]>()];
        let mut starts = lists.iter().filter_map(|list| list.split_once('('));
        starts.any(|(start, _)| name.starts_with(start)) || self.counts_in(name)
    }

    /// A type without parameters is no collection, but lists the items of one that it hides.
    pub(crate) fn counts_in(self, name: &str) -> bool {
        let is_generic = without_pointers(name).contains('<') && !name.contains("<'_>");
        self != Self::OfLists && is_list(name).unwrap_or(is_generic)
    }

    /// Takes a type that hands serde the entries of a map one by one. It mostly hides a hash map.
    pub(crate) fn counts_in_entries_of(self, name: &str) -> bool {
        self != Self::OfLists && is_list(name) == Some(true)
    }
}

/// The outermost known type decides.
fn is_list(name: &str) -> Option<bool> {
    let parts = without_pointers(name).split_inclusive('<');
    parts.filter_map(|part| part.strip_suffix('<')).find_map(|path| {
        let is_list = LISTS.iter().any(|list| path.ends_with(list));
        let is_unordered = UNORDERED.iter().any(|part| path.contains(part));
        (is_list || is_unordered).then_some(is_list)
    })
}

fn without_pointers(mut name: &str) -> &str {
    while let Some(inner) = POINTERS.iter().find_map(|pointer| name.strip_prefix(pointer)) {
        name = inner;
    }
    name
}
