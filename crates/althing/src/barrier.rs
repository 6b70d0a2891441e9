use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use crate::client::Client;
use crate::engine::{Access, Kind, Member, Resource, Token};
use crate::{Acquire, Error, Watch};

/// A gate that opens when so many have come, and closes behind them; made by
/// [`Althing::barrier`](crate::Althing::barrier).
///
/// It is for up to a hundred. Each looks at all of them whenever one comes, which can keep an
/// engine so busy with many hundreds that it renews no leases, and all of them fail.
#[derive(Clone, Debug)]
pub struct Barrier {
    client: Arc<Client>,
    line: Result<Resource, Error>,
    parties: NonZeroU32,
}

/// The pause before the engine is asked again that did not answer.
const PAUSE: Duration = Duration::from_millis(250);

impl Barrier {
    pub(crate) fn new(client: &Arc<Client>, name: &str, parties: NonZeroU32) -> Self {
        Self { client: client.clone(), line: client.line(Kind::Barrier, name), parties }
    }

    /// Comes, and waits until all have. Who is cancelled before that has not come. Who dies is
    /// counted until its lease ends: the others may pass without it.
    ///
    /// # Errors
    /// The engine does not answer, or the place was lost.
    pub async fn wait(&self) -> Result<(), Error> {
        let line = self.line.clone()?;
        let wish = Acquire::new(&self.client, &self.line, Access::Open);
        let guard = wish.payload(b"").await?;
        let mut watch = Watch::new(&self.client, line);
        guard
            .run(async {
                let last = loop {
                    if let Some(last) = self.round(&Self::next(&mut watch).await?, guard.token()) {
                        break last;
                    }
                };
                // Whoever leaves is counted no longer, so all stay until everybody has seen it
                // open. The mark says so to those who look when some have left already.
                guard.proclaim(last.to_string()).await?;
                let is_late = |place: &Member| place.token <= last && !is_marked(place);
                while Self::next(&mut watch).await?.iter().any(is_late) {}
                Ok(())
            })
            .await??;
        // All have seen it open: what becomes of the place does not matter any more.
        if let Err(error) = guard.release().await {
            tracing::debug!(%error, "left behind at a barrier");
        }
        Ok(())
    }

    /// Who is there, once that has changed. The place is kept where the engine is away for a while.
    async fn next(watch: &mut Watch) -> Result<Vec<Member>, Error> {
        loop {
            match watch.next().await {
                Err(error) if error.is_transient() => {
                    tracing::debug!(%error, "asking again");
                    tokio::time::sleep(PAUSE).await;
                }
                places => return places.map(<[Member]>::to_vec),
            }
        }
    }

    /// The last one of the round in which `own` passes, if it is complete.
    fn round(&self, places: &[Member], own: Token) -> Option<Token> {
        // Those up to the last mark pass in a round that is complete, though not all may know yet.
        let before = places.iter().filter_map(mark).max();
        if before.is_some_and(|last| own <= last) {
            return before;
        }
        let mut waiting = places.iter().map(|place| place.token).filter(|it| Some(*it) > before);
        waiting.nth(self.parties.get() as usize - 1).filter(|last| own <= *last)
    }
}

/// The last one of the round in which this place has passed.
fn mark(place: &Member) -> Option<Token> {
    std::str::from_utf8(&place.payload).ok()?.parse().ok().and_then(Token::new)
}

fn is_marked(place: &Member) -> bool {
    mark(place).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Althing;

    fn place(token: u64, payload: &str) -> Member {
        let token = Token::new(token).expect("not zero");
        Member { token, is_shared: false, payload: payload.into(), age: None }
    }

    #[tokio::test]
    async fn a_round_takes_nobody_from_the_one_before() {
        let althing = Althing::connect("mem:rounds").await.expect("memory");
        let barrier = althing.barrier("gate", NonZeroU32::new(2).expect("two"));
        let round = |places: &[Member], own| {
            let last = barrier.round(places, Token::new(own).expect("not zero"));
            last.map(Token::number)
        };
        assert_eq!(round(&[place(1, "")], 1), None);
        assert_eq!(round(&[place(1, ""), place(2, "")], 1), Some(2));
        // The first one has passed, the second does not know yet, and a third comes.
        let late = [place(1, "2"), place(2, ""), place(3, "")];
        assert_eq!((round(&late, 2), round(&late, 3)), (Some(2), None));
        let full = [place(2, "2"), place(3, ""), place(4, ""), place(5, "")];
        assert_eq!([3, 4, 5].map(|own| round(&full, own)), [Some(4), Some(4), None]);
    }
}
