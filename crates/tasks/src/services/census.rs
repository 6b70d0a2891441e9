//! Follows many transactions, and reads only those that have changed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::engine::Page;
use futures_util::future::join_all;

use super::record::is_undecodable;
use super::store::{ARCHIVE_PREFIX, OPEN_PREFIX};
use super::{Coordinator, Status};

/// The number of IDs that are listed. The unfinished ones come first.
const LISTED_IDS_MAX: usize = 20_000;
/// The number of new or changed transactions that one census takes in.
const READ_RECORDS_MAX: usize = 500;

/// A summary of each transaction.
#[non_exhaustive]
pub struct Census<T> {
    /// By ID, with its revision. A forgotten transaction has no summary.
    known: BTreeMap<String, (u64, Option<Arc<T>>)>,
    /// Whether the next census reads further ones.
    pub has_unread: bool,
    /// Whether there are too many to list.
    pub has_unlisted: bool,
}

impl<T> Census<T> {
    /// Takes in those whose ID has the `prefix`. Without one, it leaves the archive out.
    ///
    /// `summarize` gets the error of a record that cannot be decoded, which must hide no other.
    pub async fn take(
        coordinator: &Coordinator,
        prefix: Option<&str>,
        last: Option<&Self>,
        summarize: fn(&str, Result<Status, Error>) -> T,
    ) -> Result<Self, Error> {
        let mut listed = BTreeMap::new();
        let mut has_unlisted = false;
        for root in [OPEN_PREFIX].into_iter().chain(prefix.and(Some(ARCHIVE_PREFIX))) {
            let mut page = Some(Page::new(prefix.unwrap_or_default(), Page::LIMIT_MAX));
            while let Some(current) = page.take_if(|_| listed.len() < LISTED_IDS_MAX) {
                let found;
                (found, page) = coordinator.id_page_under(&[root], current).await?;
                for (id, revision) in found {
                    listed.entry(id).or_insert((root == OPEN_PREFIX, revision));
                }
            }
            has_unlisted |= page.is_some();
        }

        let mut known = BTreeMap::new();
        let mut changed = Vec::new();
        for (id, (is_open, revision)) in listed {
            let earlier = last.and_then(|census| census.known.get(&id));
            known.extend(earlier.map(|entry| (id.clone(), entry.clone())));
            if earlier.is_none_or(|(seen, _)| *seen != revision) {
                changed.push((id, is_open, revision));
            }
        }

        changed.sort_by_key(|(_, is_open, revision)| Reverse((*is_open, *revision)));
        let has_unread = changed.len() > READ_RECORDS_MAX;
        // The stuck ones are among the oldest, which a stream of new ones must not crowd out.
        let open = changed.partition_point(|(_, is_open, _)| *is_open);
        changed[..open].rotate_right(open.min(READ_RECORDS_MAX / 2));
        changed.truncate(READ_RECORDS_MAX);

        let found = join_all(changed.iter().map(|(id, ..)| coordinator.status(id))).await;
        for ((id, _, revision), status) in changed.into_iter().zip(found) {
            let summary = match status.transpose() {
                Some(Err(error)) if !is_undecodable(&error) => return Err(error),
                status => status.map(|status| Arc::new(summarize(&id, status))),
            };
            known.insert(id, (revision, summary));
        }

        Ok(Self { known, has_unread, has_unlisted })
    }

    /// Returns the summaries by ID.
    pub fn all(&self) -> impl Iterator<Item = (&String, &Arc<T>)> {
        self.known.iter().filter_map(|(id, (_, summary))| Some((id, summary.as_ref()?)))
    }
}
