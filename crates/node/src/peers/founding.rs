//! The bootstrap check. An initial member with an empty data folder verifies that the cluster is
//! new, and that it has not lost its data.
//!
//! The member polls all other initial members until it can decide. It refuses to start if any peer
//! reports that it has started before or was removed. It starts if a peer confirms with the leader
//! that it has never started. It also starts if no responding peer has cluster data and a majority
//! of the initial members, including itself, is empty. Waiting members respond to each other, so
//! all of them can start together.
//!
//! # Undetected data loss
//! - The loss of most data folders together, or of a single-node cluster: no peer remembers the
//!   member.
//! - The loss of one data folder while another initial member has never started and the rest are
//!   unreachable: these two look like a new cluster.
//! - The loss of a data folder just after the first start, before the member published its client
//!   URLs, if the peers that it contacted have restarted since.

use std::collections::BTreeMap;
use std::net;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::split;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Tls;
use super::frame::{FrameError, FrameReader};
use super::handshake::{Answer, Founder, Greeting, Opinion, OtherProtocol};
use super::inbound::{accept_under, reply};
use super::outbound::{consult, prepare};

/// The bootstrap check of one initial member.
pub(crate) struct Founding {
    pub(crate) founder: Founder,
    /// The peer addresses of the other initial members, as `host:port`.
    pub(crate) others: Vec<String>,
    pub(crate) tls: Tls,
}

/// The reason why a member must not bootstrap the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotFounding {
    /// The member has started before, and its data is missing.
    StartedBefore,
    /// The member was removed from the cluster.
    Removed,
    /// Too many peers use a different consensus protocol or protocol version.
    OtherProtocol(OtherProtocol),
}

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum time to serve the bootstrap request of another member.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bootstrap requests served concurrently.
const QUESTIONS_MAX: usize = 64;

impl Founding {
    /// Polls the peers until the check is decided, and serves their requests meanwhile.
    pub(crate) async fn ask(self, listener: net::TcpListener) -> std::io::Result<Founded> {
        if self.others.is_empty() {
            return Ok(Ok(()));
        }
        let listener = TcpListener::from_std(listener)?;
        let this = Arc::new(self);
        Ok(tokio::select! {
            founded = this.ask_others() => founded,
            never = Arc::clone(&this).answer_others(listener) => match never {},
        })
    }

    async fn ask_others(&self) -> Founded {
        let mut told: BTreeMap<String, String> = BTreeMap::new();
        let mut pause = PAUSE_MIN;
        loop {
            let mut questions = JoinSet::new();
            for address in &self.others {
                let (tls, address) = (self.tls.clone(), address.clone());
                let founder = self.founder.clone();
                questions.spawn(async move {
                    let opinion = consult(&tls, &address, founder).await;
                    (address, opinion)
                });
            }
            let mut opinions = Vec::new();
            for (address, answer) in questions.join_all().await {
                let why = self.hindrance(&answer);
                opinions.extend(answer);
                // Log each reason only once per peer.
                if let Some(why) = why.filter(|why| told.get(&address) != Some(why)) {
                    tracing::info!("waiting to bootstrap the cluster: {address}: {why}");
                    told.insert(address, why);
                }
            }
            if let Some(founded) = self.weigh(&opinions) {
                return founded;
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Returns the reason to log if a response does not help to decide.
    fn hindrance(&self, answer: &Result<Opinion, String>) -> Option<String> {
        match answer {
            Ok(Opinion::Unknown) => Some(
                "the peer has cluster data, and cannot confirm yet that this member is new"
                    .to_owned(),
            ),
            Ok(Opinion::OtherCluster(cluster)) => Some(format!(
                "cluster ID mismatch: the peer belongs to cluster {cluster}; check the initial \
                 cluster, the cluster token and the write quorum on both nodes"
            )),
            Ok(Opinion::OtherProtocol(theirs)) => Some(self.mismatch(theirs).to_string()),
            Ok(
                Opinion::Nothing
                | Opinion::NeverStarted
                | Opinion::StartedBefore
                | Opinion::Removed,
            ) => None,
            Err(why) => Some(why.clone()),
        }
    }

    fn mismatch(&self, theirs: &str) -> OtherProtocol {
        OtherProtocol { ours: self.founder.protocol.clone(), theirs: theirs.to_owned() }
    }

    /// Decides the check from one round of responses. Returns `None` if they are inconclusive.
    fn weigh(&self, opinions: &[Opinion]) -> Option<Founded> {
        let founders = self.others.len() + 1;
        let majority = founders / 2 + 1;
        let count = |wanted: &Opinion| opinions.iter().filter(|said| *said == wanted).count();
        if count(&Opinion::Removed) > 0 {
            return Some(Err(NotFounding::Removed));
        }
        if count(&Opinion::StartedBefore) > 0 {
            return Some(Err(NotFounding::StartedBefore));
        }
        let others: Vec<&String> = opinions
            .iter()
            .filter_map(|said| match said {
                Opinion::OtherProtocol(theirs) => Some(theirs),
                _ => None,
            })
            .collect();
        if let Some(theirs) = others.first().filter(|_| founders - others.len() < majority) {
            return Some(Err(NotFounding::OtherProtocol(self.mismatch(theirs))));
        }
        if count(&Opinion::NeverStarted) > 0 {
            return Some(Ok(()));
        }
        let is_blank = count(&Opinion::Unknown) == 0;
        (is_blank && count(&Opinion::Nothing) + 1 >= majority).then_some(Ok(()))
    }

    async fn answer_others(self: Arc<Self>, listener: TcpListener) -> std::convert::Infallible {
        let places = Arc::new(Semaphore::new(QUESTIONS_MAX));
        let mut questions = JoinSet::new();
        loop {
            while questions.try_join_next().is_some() {}
            let Ok((stream, address)) = listener.accept().await else {
                sleep(PAUSE_MIN).await;
                continue;
            };
            // At the limit, drop the connection. The peer retries.
            let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
            let this = Arc::clone(&self);
            questions.spawn(async move {
                let answered = timeout(QUESTION_TIMEOUT, this.answer(stream)).await;
                if let Ok(Err(error)) = answered {
                    tracing::debug!("connection from {address}: {error}");
                }
                drop(place);
            });
        }
    }

    /// Responds to a bootstrap request. Other requests are dropped, and their senders retry.
    async fn answer(&self, stream: TcpStream) -> Result<(), FrameError> {
        prepare(&stream)?;
        let (reader, mut writer) = split(accept_under(&self.tls, stream).await?);
        let mut reader = FrameReader::new(reader);
        let Founder { cluster, protocol, .. } = &self.founder;
        let other = match Greeting::decode(reader.next().await?)? {
            Greeting::Founder(other) => other,
            Greeting::Foreign => {
                let refusal = Answer::to_foreigner(protocol);
                return reply(&mut writer, |payload| refusal.encode(payload)).await;
            }
            Greeting::Hello(_) | Greeting::Inquiry(_) => return Ok(()),
        };
        let opinion = if other.cluster != *cluster {
            Opinion::OtherCluster(*cluster)
        } else if other.protocol != *protocol {
            Opinion::OtherProtocol(protocol.clone())
        } else {
            Opinion::Nothing
        };
        reply(&mut writer, |payload| opinion.encode(payload)).await
    }
}

/// The result of the bootstrap check.
pub(crate) type Founded = Result<(), NotFounding>;

#[cfg(test)]
mod tests {
    use althing_core::{ClusterId, NodeId};

    use super::*;

    fn founding(others: usize) -> Founding {
        let founder = Founder {
            cluster: ClusterId(7),
            node: NodeId::new(1).expect("not zero"),
            protocol: "raft/1".to_owned(),
        };
        Founding { founder, others: vec![String::new(); others], tls: None }
    }

    #[test]
    fn a_majority_that_holds_nothing_founds_the_cluster() {
        let weigh = |others, opinions: &[Opinion]| founding(others).weigh(opinions);
        let nothing = || Opinion::Nothing;
        assert_eq!(weigh(2, &[]), None, "one of three");
        assert_eq!(weigh(2, &[nothing()]), Some(Ok(())), "the third may be down");
        assert_eq!(weigh(4, &[nothing()]), None, "two of five");
        assert_eq!(weigh(3, &[nothing()]), None, "two of four");
        assert_eq!(weigh(3, &[nothing(), nothing()]), Some(Ok(())));
        let elsewhere = Opinion::OtherCluster(ClusterId(8));
        assert_eq!(weigh(2, &[elsewhere.clone(), elsewhere]), None, "they are not of us");
    }

    #[test]
    fn where_somebody_holds_something_only_a_confirmed_word_counts() {
        let weigh = |opinions: &[Opinion]| founding(4).weigh(opinions);
        let (nothing, unknown) = (|| Opinion::Nothing, || Opinion::Unknown);
        assert_eq!(weigh(&[nothing(), nothing(), unknown()]), None);
        assert_eq!(weigh(&[unknown(), Opinion::NeverStarted]), Some(Ok(())));
    }

    #[test]
    fn who_has_been_there_before_does_not_found_whatever_others_say() {
        let weigh = |opinions: &[Opinion]| founding(4).weigh(opinions);
        let with = |said: Opinion| {
            weigh(&[Opinion::Nothing, Opinion::NeverStarted, said, Opinion::Nothing])
        };
        assert_eq!(with(Opinion::StartedBefore), Some(Err(NotFounding::StartedBefore)));
        assert_eq!(with(Opinion::Removed), Some(Err(NotFounding::Removed)));
    }

    #[test]
    fn who_is_alone_with_its_protocol_is_told_so() {
        let paxos = || Opinion::OtherProtocol("paxos/1".to_owned());
        assert_eq!(founding(2).weigh(&[paxos()]), None, "the other may be the mistaken one");
        let refused = founding(2).weigh(&[paxos(), paxos()]);
        let (ours, theirs) = ("raft/1".to_owned(), "paxos/1".to_owned());
        let expected = NotFounding::OtherProtocol(OtherProtocol { ours, theirs });
        assert_eq!(refused, Some(Err(expected)));
    }
}
