//! Lists transactions page by page.

use std::collections::BTreeMap;

use althing_engine_api::Error;
use althing_engine_api::engine::Page;
use althing_macros::compile_once;
use futures_util::future::join_all;
use futures_util::{Stream, TryStreamExt as _, stream};

use super::record::is_damaged;
use super::store::{ARCHIVE_PREFIX, OPEN_PREFIX};
use super::{Coordinator, Status};

impl Coordinator {
    /// Returns all transactions, sorted by ID. [`Self::scan`] needs less memory.
    ///
    /// # Errors
    /// The engine is unreachable.
    #[compile_once]
    pub async fn list(&self) -> Result<Vec<Status>, Error> {
        self.scan(Page::new("", Page::LIMIT_MAX)).try_collect().await
    }

    /// Streams the transactions by ID, from this page on.
    pub fn scan(&self, first: Page) -> impl Stream<Item = Result<Status, Error>> + Send + use<> {
        self.scan_under(&[OPEN_PREFIX, ARCHIVE_PREFIX], first)
    }

    /// Like [`Self::scan`], without the finished transactions and their cost.
    pub fn scan_unfinished(
        &self,
        first: Page,
    ) -> impl Stream<Item = Result<Status, Error>> + Send + use<> {
        self.scan_under(&[OPEN_PREFIX], first)
            .try_filter(|status| std::future::ready(!status.is_finished()))
    }

    /// Returns one page of IDs, among which are forgotten ones, and the next page.
    pub(super) async fn id_page_under(
        &self,
        roots: &[&str],
        page: Page,
    ) -> Result<(Vec<(String, u64)>, Option<Page>), Error> {
        let mut all = BTreeMap::new();
        for root in roots {
            for (id, revision) in self.0.store.kv.list_names(root, &page).await? {
                all.entry(id).or_insert(revision);
            }
        }

        let listed = Vec::from_iter(all.into_iter().take(page.limit()));
        let next = listed.get(page.limit() - 1).map(|last| page.after(&last.0));
        Ok((listed, next))
    }

    fn scan_under(
        &self,
        roots: &'static [&'static str],
        first: Page,
    ) -> impl Stream<Item = Result<Status, Error>> + Send + use<> {
        let read_page = move |(this, page): (Self, Option<Page>)| async move {
            let Some(page) = page else { return Ok::<_, Error>(None) };

            let (listed, next) = this.id_page_under(roots, page).await?;
            let mut found = join_all(listed.iter().map(|(id, _)| this.status(id))).await;
            found.retain(|status| !status.as_ref().is_err_and(is_damaged));
            let found = Vec::from_iter(found.into_iter().filter_map(Result::transpose));
            Ok(Some((stream::iter(found), (this, next))))
        };
        stream::try_unfold((self.clone(), Some(first)), read_page).try_flatten()
    }
}
