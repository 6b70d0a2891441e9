//! Decides whether a node bootstraps, joins or restarts. As in etcd, the data folder overrides the
//! `--initial-*` flags.

use althing_node::{MemberAddress, Settings};

use super::url::Url;
use super::values::Values;
use crate::failure::{Failure, Kind};
use crate::input;
use crate::server::{may_be_alone_by_mistake, reject_unimported_data};

pub(super) const PEER_URL_DEFAULT: &str = "http://localhost:2380";

/// Sets the cluster of `node`, whose name, data folder and peer TLS are already set.
pub(super) fn configure(
    values: &Values,
    node: &mut Settings,
    awaits_import: bool,
) -> Result<(), Failure> {
    let advertised = values.parse("initial-advertise-peer-urls", Url::parse_list)?;
    let advertised = advertised.map(|mut urls| urls.remove(0));
    let default = Url::parse(PEER_URL_DEFAULT).expect("the default is valid");
    let own = advertised.clone().unwrap_or_else(|| default.clone());
    node.advertise_peer = own.address.to_string();
    let name = node.name.clone();
    if awaits_import {
        // The import will name the members. The flags of one that has joined may list others.
        node.members = vec![MemberAddress { name, peer: node.advertise_peer.clone() }];
        node.expects_peers = !own.address.is_loopback() || lists_peers(values);
        return Ok(());
    }
    if load_from_data_folder(node)? {
        if !(values.moves_into_member && althing_node::data_folder::has_store(&node.data)) {
            reject_unimported_data(node)?;
        }
        node.expects_peers = lists_peers(values) && may_be_alone_by_mistake(&node.data);
        return adopt_name(node, name, advertised.is_some());
    }
    // etcd replaces its default if the name is another one, even if the default is written out.
    let listed = values.parse("initial-cluster", parse_members)?;
    let listed = listed.filter(|it| name == "default" || *it != [("default".to_owned(), default)]);
    let listed = listed.unwrap_or_else(|| vec![(name.clone(), own)]);
    node.cluster_token = values.text("initial-cluster-token").unwrap_or("etcd-cluster").to_owned();
    for (name, url) in &listed {
        if !node.members.iter().any(|member| member.name == *name) {
            node.members.push(MemberAddress { name: name.clone(), peer: url.address.to_string() });
        }
    }
    reject_unimported_data(node)?;
    let Some(own) = node.members.iter().find(|member| member.name == name) else {
        return Err(Failure::usage(format!("this node, `{name}`, is not in --initial-cluster"))
            .hint("set --name to one of its members, or add this node to it"));
    };
    if advertised.is_none() {
        node.advertise_peer = own.peer.clone();
    }
    if let Some((_, url)) = listed.iter().find(|(_, url)| url.is_tls && node.peer_tls.is_none()) {
        // A single member dials no peer.
        if node.members.len() > 1 {
            return Err(Failure::usage(format!("{url} and --listen-peer-urls differ in scheme"))
                .hint("pass --peer-cert-file and --peer-key-file to reach that member"));
        }
    }
    if values.parse("initial-cluster-state", parse_is_existing)?.unwrap_or(false) {
        let others = listed.iter().filter(|(other, _)| *other != name);
        node.join = others.map(|(_, url)| url.address.to_string()).collect();
        node.members.clear();
        if node.join.is_empty() {
            return Err(Failure::usage("--initial-cluster lists no other member to join")
                .cause("--initial-cluster-state is `existing`, and the data folder is empty")
                .hint("use the settings that `etcdctl member add` prints"));
        }
    }
    Ok(())
}

/// Returns the URLs of `--initial-cluster`, unless its entry for this node shows it to be outdated.
pub(super) fn listed_urls(values: &Values, listened: &[Url]) -> Vec<String> {
    let listed = values.parse("initial-cluster", parse_members).ok().flatten().unwrap_or_default();
    let own = listed.iter().find(|it| it.0 == super::convert::name(values));
    let is_current = own.is_some_and(|own| listened.iter().any(|it| it.is_tls == own.1.is_tls));
    listed.iter().filter(|_| is_current).map(|it| it.1.to_string()).collect()
}

/// As in etcd, a list that is not used need not be valid.
pub(super) fn lists_peers(values: &Values) -> bool {
    let listed = values.parse("initial-cluster", parse_members).ok().flatten();
    listed.is_some_and(|all| all.iter().any(|it| it.0 != all[0].0))
}

fn load_from_data_folder(node: &mut Settings) -> Result<bool, Failure> {
    node.load_initial().map_err(|error| {
        let message = format!("cannot read the data folder {}", node.data.display());
        Failure::new(Kind::Other, message).cause(error)
    })
}

/// Reconciles `--name` with the data folder. The ID of an initial member derives from its stored
/// name, so that name stays.
fn adopt_name(node: &mut Settings, name: String, is_advertised: bool) -> Result<(), Failure> {
    match &mut node.members[..] {
        [] => node.name = name,
        [only] if is_advertised => only.peer = node.advertise_peer.clone(),
        // The folder of another member would make two nodes vote as one.
        members if name != node.name && members.iter().any(|member| member.name == name) => {
            let message = format!("the data folder belongs to `{}`, not `{name}`", node.name);
            return Err(Failure::usage(message).hint("check --name and --data-dir"));
        }
        _ => {}
    }
    Ok(())
}

/// Parses `NAME=URL,..`. A name repeats for each URL of its member. `etcdctl member add` prints an
/// empty name for another member that has not started yet.
fn parse_members(text: &str) -> Result<Vec<(String, Url)>, String> {
    let parse = |entry| {
        let (name, url) = input::split_pair(entry).ok_or("expected NAME=URL,..")?;
        Ok((name.to_owned(), Url::parse(url)?))
    };
    input::split_list(text).map(parse).collect()
}

fn parse_is_existing(text: &str) -> Result<bool, String> {
    match text {
        "new" => Ok(false),
        "existing" => Ok(true),
        _ => Err("expected `new` or `existing`".to_owned()),
    }
}
