//! Requests that have one result for each of their items.

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};

use crate::Error;

const CONCURRENT_MAX: usize = 32;

/// Runs one request for each item, and returns the results in their order.
pub fn concurrently<'a, T: Send + 'a>(requests: Vec<BoxFuture<'a, T>>) -> BoxFuture<'a, Vec<T>> {
    Box::pin(stream::iter(requests).buffered(CONCURRENT_MAX).collect())
}

/// Splits the response to one request for `count` items. Its error is that of each.
pub fn split<T>(response: Result<Vec<T>, Error>, count: usize) -> Vec<Result<T, Error>> {
    match response {
        Ok(items) => items.into_iter().map(Ok).collect(),
        Err(error) => (0..count).map(|_| Err(error.clone())).collect(),
    }
}
