//! The addresses that the clients of an API may have a coordinator call.

use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::GroupName;
use reqwest::Url;

use super::Plan;
use super::address::{Address, strip_address_prefix, without_secrets};
use super::branch::Branch;
use super::reservations::parse_reservation;

/// The starts of the allowed addresses. Without any, all are allowed.
#[derive(Clone, Debug, Default)]
pub struct Targets(Vec<String>);

impl Targets {
    /// Takes URLs, `task:QUEUE` and `task:QUEUE/NAME`.
    pub fn new(starts: &[String]) -> Result<Self, Error> {
        let parse = |start: &String| {
            let queue = start.strip_prefix("task:").map(|queue| queue.trim_end_matches('/'));
            match (Address::parse(start), queue) {
                _ if start.contains('*') => None,
                (Ok(Address::Http(url)), _) if url.query().is_none() => Some(plain(&url)),
                (Ok(Address::Task { .. }), _) => Some(start.clone()),
                (_, Some(queue)) => {
                    GroupName::new(queue, GroupName::DEFAULT).ok().map(|_| start.clone())
                }
                _ => None,
            }
            .ok_or_else(|| {
                let message = format!("`{}` is no target", without_secrets(start));
                Error::new(ErrorKind::Input, message).with_hint(
                    "write the start of an address: http://bank/v1, task:QUEUE or task:QUEUE/NAME",
                )
            })
        };
        starts.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Returns why a plan is not allowed. An invalid one is refused when it starts.
    pub fn objection_to_plan(&self, plan: &Plan) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        plan.clone().into_record().ok()?.steps.iter().find_map(|step| self.objection(step))
    }

    /// Like [`Self::objection_to_plan`].
    pub fn objection_to_reservation(&self, json: &str) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        self.objection(&parse_reservation(json, None).ok()?)
    }

    fn objection(&self, branch: &Branch) -> Option<String> {
        // A gateway would route the call by that header.
        if branch.headers.0.contains_key("host") {
            return Some("the header `host` is not allowed beside --allow-target".to_owned());
        }
        let (_, address) = branch.addresses().find(|(_, address)| !self.allows(address))?;
        Some(format!(
            "the address {} is not allowed; add it to --allow-target",
            without_secrets(address)
        ))
    }

    fn allows(&self, address: &str) -> bool {
        let address = match Address::parse(address) {
            Ok(Address::Http(url)) => plain(&url),
            Ok(Address::Wait(_)) => return true,
            _ => address.to_owned(),
        };
        // The parser has resolved `..`, but a server can find more in `..%2f` or `..;`.
        let climbs = |rest: &str| rest.to_ascii_lowercase().replace("%2e", ".").contains("..");
        self.0
            .iter()
            .filter_map(|start| strip_address_prefix(&address, start))
            .any(|rest| !climbs(rest))
    }
}

/// Returns a URL as it is called, without its login and its query.
fn plain(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}
