//! Connections of several virtual hosts at one intake.

use futures_util::FutureExt as _;

use super::inflow::CLOSE_TIMEOUT;
use super::turns::STALL_TIMEOUT;
use super::*;

const LIMIT: usize = 64 * LARGE;

fn message(incomplete: usize) -> Held {
    Held { incomplete, ..Held::default() }
}

fn connect(intake: &Arc<Intake>, vhost: &str) -> Inflow {
    Inflow::new(&intake.account(vhost))
}

async fn is_admitted(inflow: &mut Inflow, held: Held) -> bool {
    let asking = async {
        while !inflow.admit(held) {
            inflow.retry().await;
        }
    };
    tokio::time::timeout(10 * STALL_TIMEOUT, asking).await.is_ok()
}

/// Has a connection for each of `vhosts` send `size` bytes at one pace. Returns the most that they held together.
fn peak(vhosts: &[&str], size: usize) -> usize {
    let intake = Intake::new(LIMIT);
    let mut connections: Vec<(Inflow, usize)> = vhosts.iter().map(|vhost| (connect(&intake, vhost), 0)).collect();
    let mut peak = 0;
    while !connections.is_empty() {
        let mut has_read = false;
        connections.retain_mut(|(inflow, received)| {
            if inflow.admit(message(*received)) {
                *received += ALLOWANCE;
                has_read = true;
            }
            *received < size
        });
        assert!(has_read || connections.iter_mut().any(|(inflow, received)| inflow.admit(message(*received))));
        peak = peak.max(intake.used());
    }

    assert_eq!((intake.used(), intake.accounts.lock().len()), (0, 0));
    peak
}

#[tokio::test(start_paused = true)]
async fn messages_all_finish_within_the_limit_and_one_of_them() {
    assert!(peak(&["a"; 8], 3 * LIMIT) <= 4 * LIMIT + 8 * LARGE);
    assert!(peak(&["a"; 200], LARGE) <= LIMIT + 200 * ALLOWANCE + LARGE);
}

#[tokio::test(start_paused = true)]
async fn many_virtual_hosts_share_one_ceiling() {
    assert!(peak(&["a", "b", "c", "d", "e", "f"], 2 * LIMIT) <= 5 * LIMIT + 6 * LARGE);
}

#[tokio::test(start_paused = true)]
async fn only_the_virtual_host_that_holds_the_buffers_is_short_of_them() {
    let intake = Intake::new(LIMIT);
    let [mut loud, mut quiet] = ["a", "b"].map(|vhost| connect(&intake, vhost));
    assert!(loud.admit(Held { buffers: LIMIT, ..Held::default() }));
    assert!(quiet.admit(Held { buffers: LARGE, ..Held::default() }));
    assert!(loud.is_short_of_buffers() && !quiet.is_short_of_buffers());

    assert!(loud.admit(Held::default()) && !loud.is_short_of_buffers());
}

#[tokio::test(start_paused = true)]
async fn the_next_in_line_is_woken_for_its_turn() {
    let intake = Intake::new(LIMIT);
    let [mut idle, mut first, mut second] = ["a"; 3].map(|vhost| connect(&intake, vhost));
    assert!(idle.admit(message(2 * LIMIT)) && first.admit(message(LIMIT + LARGE)));
    assert!(!second.admit(message(2 * LARGE)) && second.retry().now_or_never().is_none());

    assert!(first.admit(Held::default()));
    assert!(second.retry().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_messages_hold_back_only_the_large_ones_of_their_virtual_host() {
    let intake = Intake::new(LIMIT);
    let mut inflow = connect(&intake, "a");
    let unconfirmed = intake.charge("a", 5 * LIMIT);
    assert!(inflow.admit(message(LARGE)));
    assert!(!is_admitted(&mut inflow, message(2 * LARGE)).await);
    assert!(connect(&intake, "b").admit(message(LIMIT)));

    drop(unconfirmed);
    assert!(inflow.admit(message(2 * LARGE)));
}

#[tokio::test(start_paused = true)]
async fn at_the_ceiling_a_stalled_message_is_closed() {
    let intake = Intake::new(LIMIT);
    let [mut largest, mut stalled, mut last] = ["a"; 3].map(|vhost| connect(&intake, vhost));
    assert!(largest.admit(message(3 * LIMIT)) && stalled.admit(message(LIMIT + LARGE)));
    assert!(!last.admit(message(2 * LARGE)) && is_admitted(&mut last, message(2 * LARGE)).await);
    assert!(!is_admitted(&mut last, message(LIMIT)).await);
    assert!(connect(&intake, "b").admit(message(LIMIT / 2)));

    for (reading, closes) in [(false, false), (true, false), (true, true)] {
        tokio::time::sleep(CLOSE_TIMEOUT).await;
        assert!(largest.admit(message(3 * LIMIT)) && largest.must_finish() && !last.must_finish());
        assert_eq!(largest.check_progress(reading).is_err(), closes);
    }
    assert!(is_admitted(&mut last, message(LIMIT)).await);
}

#[tokio::test(start_paused = true)]
async fn messages_for_a_paused_queue_hold_back_others_only_beyond_their_own_room() {
    let intake = Intake::new(LIMIT);
    let [mut next_in_turn, mut other] = ["a"; 2].map(|vhost| connect(&intake, vhost));
    let first = intake.charge("a", 5 * LIMIT).unwrap();
    assert!(!next_in_turn.admit(message(2 * LARGE)) && !other.admit(message(2 * LARGE)));

    first.set_paused(true);
    next_in_turn.pause(message(2 * LARGE));
    assert!(next_in_turn.is_waiting() && other.admit(message(2 * LIMIT)));

    let second = intake.charge("a", LIMIT).unwrap();
    second.set_paused(true);
    assert!(!is_admitted(&mut other, message(3 * LIMIT)).await);

    first.set_paused(false);
    drop((first, second, other, next_in_turn));
    assert_eq!(intake.used(), 0);
}

#[test]
fn only_virtual_hosts_with_clients_are_tenants() {
    let intake = Intake::new(LIMIT);
    let clients = ["a", "a", "b", ""].map(|vhost| connect(&intake, vhost));
    assert_eq!(intake.tenants(), 2);
    drop(clients);
    assert_eq!(intake.tenants(), 0);
}
