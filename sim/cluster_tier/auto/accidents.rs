//! The accidents of an operator, in a healthy cluster that takes writes: late and returning
//! volumes, copied directories, mistakes in the list, needless recoveries and rollbacks.
//!
//! Each accident states what the members must do by themselves. Afterwards the operator does
//! whatever they advise, until there is one cluster with every write that some disk has held.

mod copies;
mod follower;
mod histories;
mod lists;
mod recoveries;
mod site;
mod tools;
mod volumes;

use std::rc::Rc;

use madsim::task::spawn_local;
use norn_harness::failure::CheckResult;
use norn_harness::rng::Rng;

use self::site::Site;
use super::deployment::Deployment;

const ACCIDENTS_MAX: u64 = 2;

#[derive(Clone, Copy, Debug)]
enum Accident {
    LateVolumes,
    ReturningVolumes,
    LostMajority,
    DivergedSurvivors,
    RolledBackMajority,
    RolledBackSurvivor,
    OlderSurvivorRecovered,
    TwoRecoveries,
    OlderBackupAfterNewer,
    NeedlessRecovery,
    NeedlessForce,
    ForgottenForce,
    Failover,
    Rehearsal,
    Clone,
    RepeatedName,
    WipedWithShortList,
    RestoreOnOneMember,
}

const ACCIDENTS: [Accident; 20] = {
    use Accident::*;
    [
        LateVolumes,
        ReturningVolumes,
        LostMajority,
        DivergedSurvivors,
        RolledBackMajority,
        RolledBackSurvivor,
        OlderSurvivorRecovered,
        TwoRecoveries,
        OlderBackupAfterNewer,
        NeedlessRecovery,
        NeedlessForce,
        ForgottenForce,
        Failover,
        Failover,
        Rehearsal,
        Rehearsal,
        Clone,
        RepeatedName,
        WipedWithShortList,
        RestoreOnOneMember,
    ]
};

/// Starts a cluster, and has a few accidents with it.
pub(super) async fn run(deployment: &Rc<Deployment>, rng: &mut Rng) -> CheckResult {
    let mut site = Site::install(deployment, rng.fork(5)).await?;
    spawn_local(super::write_keys(0, rng.fork(2)));
    spawn_local(follower::watch_for_silent_splits(Rc::clone(deployment)));

    for _ in 0..rng.between(1, ACCIDENTS_MAX) {
        let accident = *rng.pick(&ACCIDENTS);
        if !deployment.steps.keeps_next(site.rng.state()) {
            continue;
        }

        site.pause().await;
        deployment.note(site.hosts()[0], format!("{accident:?}"));
        cause(accident, &mut site).await?;

        follower::follow_advice(&mut site).await?;
    }

    Ok(())
}

async fn cause(accident: Accident, site: &mut Site) -> CheckResult {
    match accident {
        Accident::LateVolumes => volumes::mount_late(site).await,
        Accident::ReturningVolumes => volumes::hide_successors(site).await,
        Accident::LostMajority => volumes::lose_majority(site).await,
        Accident::DivergedSurvivors => histories::keep_diverged_survivors(site).await,
        Accident::RolledBackMajority => histories::roll_back_majority(site).await,
        Accident::RolledBackSurvivor => histories::roll_back_survivor(site).await,
        Accident::OlderBackupAfterNewer => histories::restore_older_backup(site).await,
        Accident::OlderSurvivorRecovered => recoveries::recover_older_survivor(site).await,
        Accident::TwoRecoveries => recoveries::recover_twice(site).await,
        Accident::NeedlessRecovery => recoveries::recover_beside_quorum(site).await,
        Accident::NeedlessForce => recoveries::force_beside_quorum(site).await,
        Accident::ForgottenForce => recoveries::forget_force(site).await,
        Accident::Failover => recoveries::fail_over(site).await,
        Accident::Rehearsal => copies::rehearse(site).await,
        Accident::Clone => copies::clone_member(site).await,
        Accident::RepeatedName => lists::repeat_name(site).await,
        Accident::WipedWithShortList => lists::wipe_with_short_list(site).await,
        Accident::RestoreOnOneMember => lists::restore_on_one_member(site).await,
    }
}
