//! The lab's WebAssembly module: text requests in, JSON out.
//!
//! | Request | Effect |
//! |---|---|
//! | `open LINK` | plays a [link](althing_sim::stepping::Link) up to its position |
//! | `step`, `back` | moves to the next or the previous visible step |
//! | `until NANOSECONDS` | takes the steps up to that simulated time |
//! | `skip POSITION` | takes some of the steps up to that position |
//! | `act ACTION` | applies an [action](althing_sim::stepping::Action) |
//! | `ring example NODES`, `ring hashed NODES POINTS KEY...` | describes a hash ring |
//!
//! The response is the new state, or `{"error": "..."}`.

#[cfg(target_arch = "wasm32")]
mod exports;
mod json;
mod ring;

use std::sync::atomic::{AtomicU64, Ordering};

use althing_sim::stepping::{Link, Session};
use serde_json::{Value, json};

/// The position before the running step. A failed assertion ends the module, and the page reads
/// this to show the last state before it.
static POSITION: AtomicU64 = AtomicU64::new(0);

/// Maximum number of steps in one `until` or `skip`, so that the page can show progress.
const STEPS_PER_REQUEST_MAX: usize = 5_000;

/// The open session, if there is one.
#[derive(Default)]
pub struct Lab(Option<Session>);

impl Lab {
    /// Returns the response to a request.
    pub fn respond(&mut self, request: &str) -> Value {
        self.run(request).unwrap_or_else(|error| json!({ "error": error }))
    }

    fn run(&mut self, request: &str) -> Result<Value, String> {
        let (verb, argument) = request.split_once(' ').unwrap_or((request, ""));
        match verb {
            "ring" => return ring::describe(argument),
            "open" => return Ok(json::state(self.0.insert(open(argument.parse()?)?))),
            _ => {}
        }
        let session = self.0.as_mut().ok_or("no link is open")?;
        report(session.link().position);
        match verb {
            "step" => while session.next_at().is_some() && !step(session) {},
            "back" => {
                let position = session.previous_position();
                *session = open(Link { position, ..session.link().clone() })?;
            }
            "until" => {
                let end: u64 = argument.parse().map_err(|_| "the time is not a number")?;
                for _ in 0..STEPS_PER_REQUEST_MAX {
                    if session.next_at().is_none_or(|at| at.nanos() > end) {
                        break;
                    }
                    step(session);
                }
            }
            "skip" => {
                let end: u64 = argument.parse().map_err(|_| "the position is not a number")?;
                for _ in (session.link().position..end).take(STEPS_PER_REQUEST_MAX) {
                    report(session.link().position);
                    session.skip();
                }
            }
            "act" => session.act(argument.parse()?)?,
            _ => return Err(format!("`{verb}` is not a request")),
        }
        Ok(json::state(session))
    }
}

fn open(link: Link) -> Result<Session, String> {
    Session::open_with_progress(link, report)
}

fn step(session: &mut Session) -> bool {
    report(session.link().position);
    session.step()
}

fn report(position: u64) {
    POSITION.store(position, Ordering::Relaxed);
}

#[test]
fn the_requests_that_move_reach_the_same_states() {
    let mut lab = Lab::default();
    let mut moved = |request: &str| {
        let state = lab.respond(request);
        (state["position"].as_u64().expect("it is a state"), state["hash"].clone())
    };
    moved("open scene=raft");
    let first = moved("step");
    let second = moved("step");
    assert!(first.0 < second.0 && moved("back") == first);
    let later = moved("until 2000000000");
    assert!(later.0 > second.0 && moved("open scene=raft").0 == 0);
    assert_eq!(moved(&format!("skip {}", later.0)), later);
}
