//! Kills each participant at each stage of a commit. Generates the table in `docs/transactions.md`.

use std::fmt::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use althing_conformance::bank::{Bank, Decider, Teller};

/// The processes to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Coordinator,
    Postgres,
    MariaDb,
    Databases,
    Everybody,
}

use Victim::{Coordinator, Databases, Everybody, MariaDb, Postgres};

/// The required outcome: committed, rolled back, or `None` for either.
type Ending = Option<bool>;

const COMMITTED: Ending = Some(true);
const ROLLED_BACK: Ending = Some(false);
const EITHER: Ending = None;

/// A crash point's ID, the stage name in the library's debug log, and the required outcome for each
/// of [`VICTIMS`].
type Point = (&'static str, &'static str, [Ending; VICTIMS.len()]);

const VICTIMS: [Victim; 5] = [Coordinator, Postgres, MariaDb, Databases, Everybody];

/// The stages of a two-phase commit.
const POINTS: [Point; 6] = [
    ("C0", "a part has begun", [ROLLED_BACK; 5]),
    ("C1, C7", "a part has voted", [ROLLED_BACK, EITHER, EITHER, EITHER, ROLLED_BACK]),
    ("C2, C8", "all are prepared", [ROLLED_BACK, COMMITTED, COMMITTED, COMMITTED, ROLLED_BACK]),
    ("C4", "the decision is written", [COMMITTED; 5]),
    ("C5", "a part has committed", [COMMITTED; 5]),
    ("C6", "all have committed", [COMMITTED; 5]),
];

pub(crate) async fn commits_are_atomic_at_every_crash_point(mut bank: Bank) {
    let mut table = "| Point | Stage | Killed | Outcome |\n|---|---|---|---|\n".to_owned();
    let mut row = |point: &str, moment: &str, victim: &str, ending: Ending| {
        let ending = match ending {
            COMMITTED => "committed",
            ROLLED_BACK => "rolled back",
            EITHER => "either, but the same in both",
        };
        writeln!(table, "| {point} | {moment} | {victim} | {ending} |")
            .expect("writing to a string succeeds");
    };
    for (point, moment, endings) in POINTS {
        for (victim, ending) in VICTIMS.into_iter().zip(endings) {
            die(&mut bank, Decider::Log, moment, victim, ending).await;
            let victim = match victim {
                Coordinator => "the coordinator",
                Postgres => "PostgreSQL",
                MariaDb => "MariaDB",
                Databases => "both databases",
                Everybody => "all three",
            };
            row(point, moment, victim, ending);
        }
    }
    lose_a_logged_decision(&bank).await;
    crash_during_the_decision_write(&bank).await;
    row("C3", "half of the decision is written", "the coordinator", ROLLED_BACK);
    check_page(&table);
}

pub(crate) async fn the_decision_of_a_last_agent_is_recovered(mut bank: Bank) {
    for (decider, agent) in [(Decider::Postgres, Postgres), (Decider::MariaDb, MariaDb)] {
        for victim in VICTIMS {
            // Only the other database has prepared, and its branch survives a lost connection.
            let is_other = matches!(victim, Postgres | MariaDb) && victim != agent;
            let moment = "all others are prepared";
            die(&mut bank, decider, moment, victim, Some(is_other)).await;
            die(&mut bank, decider, "the last agent has decided", victim, COMMITTED).await;
        }
    }
}

/// Kills `victim` at this stage of a transaction, restarts it, and checks the outcome.
async fn die(bank: &mut Bank, decider: Decider, moment: &str, victim: Victim, ending: Ending) {
    let log = bank.log("crashes");
    let mut teller = Teller::start(bank, &log, decider, 1, Some(moment));
    let id = teller.halts().await;
    let kills_coordinator = matches!(victim, Coordinator | Everybody);
    if kills_coordinator {
        teller.kill();
    }
    let postgres = matches!(victim, Postgres | Databases | Everybody);
    let mysql = matches!(victim, MariaDb | Databases | Everybody);
    let nodes = bank.postgres.nodes().iter_mut().filter(|_| postgres);
    for node in nodes.chain(bank.mysql.nodes().iter_mut().filter(|_| mysql)) {
        node.kill();
        node.start();
    }
    if !kills_coordinator {
        teller.resume();
        println!("{moment}, {victim:?}: {}", teller.finish().await);
    }
    let transactions = bank.transactions(&log).await;
    bank.settle(&transactions).await;
    assert_eq!(bank.prepared().await, [""; 0], "{moment}, {victim:?}");
    bank.audit().await;
    let is_committed = bank.has_transfer(&id).await;
    println!("{moment}, {victim:?}: committed: {is_committed}");
    assert!(ending.is_none_or(|ending| ending == is_committed), "{moment}, {victim:?}");
}

/// Simulates a torn write of the decision record, as in a power failure. No participant has
/// received the decision.
async fn crash_during_the_decision_write(bank: &Bank) {
    let log = bank.log("torn");
    let mut teller = Teller::start(bank, &log, Decider::Log, 1, Some("the decision is written"));
    let id = teller.halts().await;
    teller.kill();
    tear(&newest_segment(&log));
    let transactions = bank.transactions(&log).await;
    bank.settle(&transactions).await;
    bank.audit().await;
    assert!(!bank.has_transfer(&id).await, "a torn decision must roll back");
}

/// The log loses a decision after one database has already committed its branch.
async fn lose_a_logged_decision(bank: &Bank) {
    let log = bank.log("forgetful");
    let mut teller = Teller::start(bank, &log, Decider::Log, 1, Some("the decision is written"));
    let id = teller.halts().await;
    teller.kill();
    tear(&newest_segment(&log));
    bank.in_postgres(&format!("COMMIT PREPARED 'althing:{id}:1'")).await;
    let transactions = bank.transactions(&log).await;
    bank.settle(&transactions).await;
    bank.audit().await;
    assert!(bank.has_transfer(&id).await, "a committed branch must commit the others");
}

/// Returns the segment file that the log currently appends to.
pub(crate) fn newest_segment(log: &str) -> PathBuf {
    let folder = Path::new(log.trim_start_matches("file:"));
    let files = std::fs::read_dir(folder).expect("the log is a folder").flatten();
    let segments = files.map(|file| file.path()).filter(|path| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("log-"))
    });
    segments.max().expect("it has a file")
}

/// Zeroes the end of the last record.
fn tear(segment: &Path) {
    let bytes = std::fs::read(segment).expect("it can be read");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("something was written");
    let file = std::fs::OpenOptions::new().write(true).open(segment).expect("it can be written");
    file.write_all_at(&[0; 16], end as u64 - 15).expect("the write succeeds");
}

/// Compares the table with the page. Rewrites the page if `UPDATE_GOLDENFILES` is set.
fn check_page(table: &str) {
    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/transactions.md");
    let page = std::fs::read_to_string(PAGE).expect("the page is in the checkout");
    if page.contains(table) {
        return;
    }
    assert!(std::env::var_os("UPDATE_GOLDENFILES").is_some(), "{PAGE} lacks this:\n{table}");
    let start = page.find("| Point | Stage |").expect("the page has the table");
    let rows: usize =
        page[start..].lines().take_while(|line| line.starts_with('|')).map(|l| l.len() + 1).sum();
    let page = format!("{}{table}{}", &page[..start], &page[start + rows..]);
    std::fs::write(PAGE, page).expect("the page can be written");
}
