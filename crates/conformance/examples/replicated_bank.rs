//! A bank whose money always adds up: in the simulator, then on three nodes that stop in turn.
//!
//! ```sh
//! cargo run --example replicated_bank
//! ```

use althing_replication::{Config, Error, Replicated, StateMachine};
use althing_sim::machine::{Random, simulate};
use althing_testbed::free_port;
use serde::{Deserialize, Serialize};

const ACCOUNTS: usize = 5;
const TOTAL: u64 = 500;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Bank {
    balances: [u64; ACCOUNTS],
    requests: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct Transfer {
    from: usize,
    to: usize,
    amount: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Refusal {
    NoAccount,
    TooLittle,
}

impl Default for Bank {
    fn default() -> Self {
        Self { balances: [TOTAL / ACCOUNTS as u64; ACCOUNTS], requests: 0 }
    }
}

impl StateMachine for Bank {
    type Command = Transfer;
    type Output = Result<(), Refusal>;

    /// The checks are here, because a balance can change between a read and a proposal.
    fn apply(&mut self, Transfer { from, to, amount }: Transfer) -> Self::Output {
        self.requests += 1;
        if from.max(to) >= ACCOUNTS {
            return Err(Refusal::NoAccount);
        }
        self.balances[from] = self.balances[from].checked_sub(amount).ok_or(Refusal::TooLittle)?;
        self.balances[to] += amount;
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let adds_up = |bank: &Bank| bank.balances.iter().sum::<u64>() == TOTAL;
    println!("{:?}", simulate(0..20, |random, _| any_transfer(random), adds_up)?);

    let folder = tempfile::tempdir()?;
    let names = ["a", "b", "c"];
    let members = names.map(|name| format!("{name}=127.0.0.1:{}", free_port()));
    let open = |name| Replicated::open(Config::new(folder.path().join(name), name, &members));
    let mut nodes = futures_util::future::try_join_all(names.map(open)).await?;
    let mut random = Random::new(1);
    for (index, name) in names.into_iter().enumerate() {
        nodes[index].shutdown().await?;
        let other = &nodes[(index + 1) % names.len()];
        let mut refused = 0;
        for number in 0..100 {
            let id = format!("{name}-{number}");
            refused += u32::from(transfer(other, &id, any_transfer(&mut random)).await?.is_err());
        }
        nodes[index] = open(name).await?;
        let (requests, is_right) = nodes[index].read(|it| (it.requests, adds_up(it))).await?;
        println!(
            "without {name}, {refused} of 100 refused; after {requests} it adds up: {is_right}"
        );
    }
    Ok(())
}

/// The ID makes the retry safe.
async fn transfer(
    bank: &Replicated<Bank>,
    id: &str,
    transfer: Transfer,
) -> Result<Result<(), Refusal>, Error> {
    match bank.propose_once(id, &transfer).await {
        Err(error) if error.is_transient() => bank.propose_once(id, &transfer).await,
        answer => answer,
    }
}

/// One account does not exist.
fn any_transfer(random: &mut Random) -> Transfer {
    let mut account = || random.below(ACCOUNTS as u64 + 1) as usize;
    Transfer { from: account(), to: account(), amount: random.below(80) }
}
