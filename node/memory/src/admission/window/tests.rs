//! Floods against a model of the cluster: one first-come, first-served stage with a fixed rate, and a fixed latency.

use warren_proto::ids::NodeId;

use super::*;

/// What a session sends in one turn.
const READ: usize = 128 << 10;
const SMALL: usize = 1000;
/// The model's rate, in bytes per millisecond.
const CAPACITY: usize = READ;
const STEP: Duration = Duration::from_millis(1);

fn session(id: usize) -> SessionRef {
    SessionRef { node: NodeId(1), incarnation: 1, id: id as u64 }
}

fn waiter(id: usize, bytes: usize) -> Waiter {
    Waiter { session: session(id), queue: GroupId(1), bytes, publish_bytes: bytes }
}

fn granted(window: &mut TenantWindow) -> Vec<u64> {
    std::iter::from_fn(|| window.grant_turn()).map(|waiter| waiter.session.id).collect()
}

/// What the second half of a run showed.
struct Outcome {
    /// The share of the model's capacity that each virtual host got.
    shares: Vec<f64>,
    /// The longest that a newcomer would have waited for the stage, in milliseconds.
    longest_wait: usize,
}

/// Runs a flood for each entry of `sessions`, which is its number of sessions. Each always has more to send.
fn flood(sessions: &[usize], publish_bytes: usize, latency_ms: usize, scale: u32) -> Outcome {
    flood_on_disk(sessions, publish_bytes, latency_ms, scale, 1)
}

fn flood_on_disk(sessions: &[usize], publish_bytes: usize, latency_ms: usize, scale: u32, disk: usize) -> Outcome {
    const STEPS: usize = 20_000;
    let start = Instant::now();
    let mut windows: Vec<TenantWindow> = sessions.iter().map(|_| TenantWindow::new(start)).collect();
    windows.iter_mut().for_each(|window| window.share_disk(disk, sessions.len()));
    let mut in_flight: Vec<Vec<usize>> = sessions.iter().map(|count| vec![0; *count]).collect();
    let mut stage = VecDeque::new();
    let mut replies: VecDeque<(usize, usize, usize)> = VecDeque::new();
    let mut outcome = Outcome { shares: vec![0.0; sessions.len()], longest_wait: 0 };

    for step in 0..STEPS {
        windows.iter_mut().for_each(|window| window.advance(start + STEP * step as u32, scale));
        while let Some((_, tenant, id)) = replies.pop_front_if(|(due, ..)| *due <= step) {
            in_flight[tenant][id] -= READ;
            windows[tenant].set_in_flight(session(id), in_flight[tenant][id]);
        }

        for (tenant, window) in windows.iter_mut().enumerate() {
            (0..sessions[tenant]).for_each(|id| window.request_turn(Waiter { publish_bytes, ..waiter(id, READ) }));
            while let Some(next) = window.grant_turn() {
                let id = next.session.id as usize;
                in_flight[tenant][id] += READ;
                window.set_in_flight(next.session, in_flight[tenant][id]);
                window.end_turn(next.session);
                window.request_turn(next);
                stage.push_back((tenant, id));
            }
        }

        let is_measured = step >= STEPS / 2;
        if is_measured {
            outcome.longest_wait = outcome.longest_wait.max(stage.len() * READ / CAPACITY);
        }
        if let Some((tenant, id)) = stage.pop_front() {
            replies.push_back((step + latency_ms, tenant, id));
            outcome.shares[tenant] += f64::from(u8::from(is_measured)) / (STEPS / 2) as f64;
        }
    }
    outcome
}

#[test]
fn a_flood_keeps_the_cluster_busy_and_its_queue_short_with_any_number_of_sessions() {
    let allowed = TARGET_DELAY.as_millis() as usize + BASE_BYTES / CAPACITY + 1;
    for sessions in [1, 20, 200] {
        let Outcome { shares, longest_wait } = flood(&[sessions], READ, 3, 1);
        assert!(shares[0] > 0.99 && longest_wait <= allowed, "{sessions}: {shares:?}, {longest_wait} ms");
    }
}

#[test]
fn a_flood_of_small_publishes_keeps_the_cluster_busy_within_the_target() {
    let Outcome { shares, longest_wait } = flood(&[20], SMALL, 3, 1);
    assert!(shares[0] > 0.99 && longest_wait <= TARGET_DELAY.as_millis() as usize, "{shares:?}, {longest_wait} ms");
}

#[test]
fn virtual_hosts_get_equal_shares_whatever_their_numbers_of_sessions() {
    for size in [SMALL, READ] {
        let Outcome { shares, .. } = flood(&[1, 10, 100], size, 3, 1);
        assert!(shares.iter().all(|share| (0.3..0.37).contains(share)), "{size}: {shares:?}");
    }
}

#[test]
fn a_distant_cluster_is_kept_busy() {
    // Two round trips of 40 ms: from the session to the leader, and from there to a follower.
    for size in [SMALL, READ] {
        let Outcome { shares, .. } = flood(&[4], size, 80, 8);
        assert!(shares[0] > 0.99, "{size}: {shares:?}");
    }
}

#[test]
fn a_disk_with_long_syncs_is_kept_busy_and_shared_equally() {
    assert!(flood(&[4], READ, 45, 1).shares[0] < 0.5);
    assert!(flood_on_disk(&[4], READ, 45, 1, 4).shares[0] > 0.99);

    let Outcome { shares, .. } = flood_on_disk(&[1, 100], READ, 45, 1, 4);
    assert!(shares.iter().all(|share| (0.45..0.55).contains(share)), "{shares:?}");
}

#[test]
fn several_floods_leave_no_longer_a_queue_on_a_disk_with_long_syncs() {
    let longest_wait = |disk| flood_on_disk(&[4, 4, 4], READ, 10, 1, disk).longest_wait;
    assert_eq!(longest_wait(4), longest_wait(1));
}

#[test]
fn sessions_get_their_turns_in_order_as_replies_make_room() {
    let mut window = TenantWindow::new(Instant::now());
    window.set_in_flight(session(0), BASE_BYTES);
    for id in [1, 2, 3, 1] {
        window.request_turn(waiter(id, 2 * BASE_BYTES));
    }
    assert!(granted(&mut window).is_empty());

    window.set_in_flight(session(0), 0);
    assert_eq!(granted(&mut window), [1]);
    assert!(window.has_turn(session(1)) && !window.has_turn(session(2)));

    window.remove(session(2));
    window.end_turn(session(1));
    assert_eq!(granted(&mut window), [3]);
}

#[test]
fn a_queue_that_does_not_reply_and_a_session_that_leaves_its_turn_unused_free_their_room() {
    let start = Instant::now();
    let mut window = TenantWindow::new(start);
    window.set_in_flight(session(0), 10 * BASE_BYTES);
    (1..=2).for_each(|id| window.request_turn(waiter(id, BASE_BYTES)));

    let turns = [1, 2, 3, 4].map(|intervals| {
        window.advance(start + INTERVAL * intervals, 1);
        granted(&mut window)
    });
    assert_eq!(turns, [vec![], vec![1], vec![], vec![2]]);
    assert!(window.has_turn(session(1)));
    (0..=2).for_each(|id| window.remove(session(id)));
    assert_eq!(window.charged, Recent::default());
}
