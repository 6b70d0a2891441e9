//! `record FOLDER SERVER,.. COMMAND..` starts empty servers, runs a command, and saves their data.
//!
//! The command gets each server's URL in a variable, such as `URL_OF_POSTGRES`.

use std::path::Path;
use std::process::Command;

use althing_conformance::dumps;

fn main() {
    let words = Vec::from_iter(std::env::args().skip(1));
    let [folder, servers, program, arguments @ ..] = &words[..] else {
        panic!("give a folder, servers and a command");
    };
    let servers = Vec::from_iter(servers.split(',').map(|name| (name, dumps::start(name))));

    let urls = servers
        .iter()
        .map(|(name, server)| (format!("URL_OF_{name}").to_uppercase(), server.url()));
    let status = Command::new(program).args(arguments).envs(urls).status();
    assert!(status.expect("the command starts").success(), "the command has failed");

    for (name, server) in servers {
        dumps::save(name, server, Path::new(folder));
    }
}
