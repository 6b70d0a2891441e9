//! Answers the TCP connections of other nodes and of [`Remote`](super::Remote).

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use althing_gossip::State;
use althing_spawn::JoinSetExt as _;
use futures_util::StreamExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::Member;
use super::driver::Driver;
use super::link::{Link, REQUEST_TIMEOUT, Request, with_timeout};
use crate::{Error, ErrorKind};

/// Maximum number of connections that have shown no key yet. A further one ends the oldest.
const UNAUTHENTICATED_MAX: usize = 128;
/// Maximum number of requests in progress, which are mostly watches.
const REQUESTS_MAX: usize = 256;
/// The least time between two lists for one watch, and between two failed accepts.
const UPDATE_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn serve_connections(driver: &Arc<Driver>, listener: TcpListener) -> Infallible {
    let mut unauthenticated = JoinSet::new();
    let mut requests = JoinSet::new();
    let mut oldest_first = VecDeque::<AbortHandle>::new();

    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(connection) => {
                    oldest_first.retain(|task| !task.is_finished());
                    if oldest_first.len() >= UNAUTHENTICATED_MAX {
                        oldest_first.pop_front().inspect(|task| task.abort());
                    }
                    let authentication = authenticate(driver.clone(), connection);
                    oldest_first.push_back(unauthenticated.spawn_boxed(authentication));
                }
                Err(_) => sleep(UPDATE_PAUSE).await,
            },
            Some(admitted) = unauthenticated.join_next() => {
                if let (Ok(Some(call)), ..REQUESTS_MAX) = (admitted, requests.len()) {
                    requests.spawn_boxed(handle_request(driver.clone(), call));
                }
            }
            Some(_) = requests.join_next() => {}
        }
    }
}

type AcceptedRequest = (Link, Request, SocketAddr);

async fn authenticate(
    driver: Arc<Driver>,
    connection: (TcpStream, SocketAddr),
) -> Option<AcceptedRequest> {
    let peer = connection.1;
    let keys = driver.keys.lock().clone();

    let answered =
        with_timeout(REQUEST_TIMEOUT, peer, Link::accept_request(connection, keys)).await;
    if answered.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied) {
        driver.warn_of_unknown_peer(peer);
    }
    answered.ok().map(|(link, request)| (link, request, peer))
}

async fn handle_request(
    driver: Arc<Driver>,
    (mut link, request, peer): AcceptedRequest,
) -> Result<(), Error> {
    match request {
        Request::Exchange => {
            let exchange = async {
                let own = driver.step_node(|node, now| node.state(now));
                link.send(|writer| own.encode(writer)).await?;
                link.receive(State::decode).await
            };
            let state = with_timeout(REQUEST_TIMEOUT, peer, exchange).await?;
            driver.step_node(|node, now| node.merge(&state, now));
            Ok(())
        }
        Request::Members => send_members(&mut link, peer, driver.members()).await,
        Request::Watch => {
            let mut lists = driver.watch_members();
            let quiet = |_| Some(driver.members());
            while let Some(list) =
                timeout(REQUEST_TIMEOUT, lists.next()).await.unwrap_or_else(quiet)
            {
                send_members(&mut link, peer, list).await?;
                sleep(UPDATE_PAUSE).await;
            }
            Ok(())
        }
        Request::ChangeTags(changes) => {
            let changes =
                Vec::from_iter(changes.iter().map(|(key, value)| (&**key, value.as_deref())));
            let result = driver.change_tags(&changes);
            let send = link.send(|writer| {
                writer.bool(result.is_ok());
                match &result {
                    Ok(member) => member.encode(writer),
                    Err(reason) => writer.bytes(reason.to_string().as_bytes()),
                }
            });
            with_timeout(REQUEST_TIMEOUT, peer, send).await
        }
    }
}

async fn send_members(link: &mut Link, peer: SocketAddr, list: Vec<Member>) -> Result<(), Error> {
    // An empty list is that of a node that has stopped, and says nothing about the others.
    if list.is_empty() {
        return Err(Error::new(ErrorKind::Lost, "the node has stopped"));
    }
    with_timeout(
        REQUEST_TIMEOUT,
        peer,
        link.send(|writer| list.iter().for_each(|member| member.encode(writer))),
    )
    .await
}
