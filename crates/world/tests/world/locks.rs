//! Every process takes turns at a lock or a semaphore.

use std::sync::{Arc, Weak};
use std::time::Duration;

use althing::{Error, Guard};
use althing_engine_api::sync::Mutex;
use tokio::time::sleep;

use crate::machines::{Program, Service};
use crate::mix::Switch;
use crate::scenario::wait_for_end;
use crate::world::{self, FAULTS_END, LEASE, has, require};

const PERMITS: u32 = 2;

static GRANTS: Mutex<Vec<Grant>> = Mutex::new(Vec::new());
static LAST_TOKEN: Mutex<u64> = Mutex::new(0);

struct Grant {
    time: Duration,
    holder: Arc<str>,
    guard: Weak<Guard>,
}

pub(crate) fn start() -> Vec<Service> {
    let service: Service = Arc::new(|program| Box::pin(take_turns(program)));
    vec![service.clone(), service]
}

pub(crate) async fn finish() -> Result<(), Error> {
    wait_for_end(async || {
        let is_granted = GRANTS.lock().last().is_some_and(|grant| grant.time > FAULTS_END);
        Ok((!is_granted).then(|| "nobody gets the lock".to_owned()))
    })
    .await
}

async fn take_turns(program: Program) -> Result<(), Error> {
    let mut dice = world::dice(&format!("locks of {}", program.name));
    while !program.is_stopping() {
        let request = if has(Switch::Semaphores) {
            world::meet(Switch::Semaphores);
            program.althing.semaphore_with_permits("report", PERMITS).acquire()
        } else {
            program.althing.lock("report").acquire()
        };
        let guard = Arc::new(request.lease(LEASE).await?);
        check_grant(&program.name, &guard);

        // Some holders outlast a lease, and so depend on its renewal.
        let hold_time = if dice.percent(15) { 2 * LEASE } else { dice.millis(50, 1500) };
        let _ = guard.run(hold(&program.name, hold_time)).await;
        world::note(&program.name, "releases the lock");
        Arc::into_inner(guard).expect("the checks keep no guard").release().await?;
        sleep(dice.millis(0, 1500)).await;
    }
    Ok(())
}

/// It does not ask the guard, whose answer can be the fault.
async fn hold(name: &str, time: Duration) {
    let start = world::now();
    sleep(time).await;

    let next = GRANTS.lock().last().map(|grant| (grant.time, grant.holder.clone()));
    if let Some((_, holder)) = next.filter(|(time, _)| *time > start) {
        let is_excused = has(Switch::Semaphores) || world::was_frozen_since(name, start);
        require!(LockExcludes, is_excused, "{name} still works, and {holder} has got the lock");
    }
}

fn check_grant(name: &Arc<str>, guard: &Arc<Guard>) {
    // A process that was frozen can learn of a grant that is over.
    if guard.check().is_err() {
        return;
    }
    let token = guard.token().number();
    world::meet(Switch::Locks);
    world::note_start(name, format_args!("to hold the lock with token {token}"));

    let mut grants = GRANTS.lock();
    grants.push(Grant { time: world::now(), holder: name.clone(), guard: Arc::downgrade(guard) });
    let is_held = |grant: &&Grant| grant.guard.upgrade().is_some_and(|guard| guard.check().is_ok());
    let holders = Vec::from_iter(grants.iter().filter(is_held).map(|grant| &grant.holder));
    let permits = if has(Switch::Semaphores) { PERMITS } else { 1 };
    require!(LockExcludes, holders.len() <= permits as usize, "{holders:?} hold the lock");

    let last = std::mem::replace(&mut *LAST_TOKEN.lock(), token);
    require!(TokensRise, permits > 1 || token > last, "token {token} follows {last}");
}
