use lsfs_proof::Choices;

use super::Acknowledgement::{Accept, Reject, Release, Renew};
use super::*;

const LOCK: Duration = Duration::from_secs(30);
const RULES: Rules = Rules {
    lock_duration: LOCK,
    delivery_limit: 5,
    max_locks: 100,
    allows_renewal: true,
    has_dead_letters: false,
    reads_committed: false,
};

fn worker(session: u64) -> Worker {
    Worker { member: session.to_string().into(), session }
}

/// A fetch from a log with batches of 10 records.
fn fetch(
    window: &mut Window,
    session: u64,
    records: i64,
    is_strict: bool,
    now: Instant,
) -> Vec<(Range<i64>, i16)> {
    let (mut demand, mut acquired) = (Demand { records, bytes: 0, is_strict, has_batch: false }, Vec::new());
    let mut from = 0;
    while let Some(next) = window.next_available(from).filter(|_| !demand.is_met()) {
        from = next / 10 * 10 + 10;
        window.acquire(from - 10..from, &worker(session), now, &mut demand, &mut acquired);
    }
    acquired.into_iter().map(|it| (it.offsets, it.delivery_count)).collect()
}

fn save(window: &mut Window) {
    window.note_saved(window.version());
}

#[test]
fn a_batch_is_acquired_whole_unless_the_limit_is_strict() {
    let (window, now) = (&mut Window::new(&ShareState::default(), RULES), Instant::now());
    assert_eq!(fetch(window, 1, 5, false, now), [(0..10, 1)]);
    assert_eq!(fetch(window, 2, 5, true, now), [(10..15, 1)]);
    assert_eq!(fetch(window, 3, 500, false, now), [(15..100, 1)]);
    assert_eq!(fetch(window, 4, 500, false, now), [], "the window is full");
    window.acknowledge("2", &[(10..15, Accept)], now).unwrap();
    assert_eq!(fetch(window, 4, 500, false, now), [], "its start has not moved");
    window.acknowledge("1", &[(0..10, Accept)], now).unwrap();
    assert_eq!((window.start(), fetch(window, 4, 500, true, now)), (15, vec![(100..115, 1)]));
}

#[test]
fn a_released_record_comes_first_once_it_is_saved_and_alone_for_its_last_try() {
    let (window, now) =
        (&mut Window::new(&ShareState::default(), Rules { max_locks: 10, ..RULES }), Instant::now());
    for count in 1..5 {
        assert_eq!(fetch(window, 1, 10, false, now), [(0..10, count)]);
        window.release_session(1);
        assert_eq!(fetch(window, 1, 10, false, now), []);
        save(window);
    }
    assert_eq!(fetch(window, 1, 10, false, now), [(0..1, 5)]);
    let mut with_other_partition = Demand { records: 10, bytes: 0, is_strict: false, has_batch: true };
    assert!(!window.acquire(0..10, &worker(2), now, &mut with_other_partition, &mut Vec::new()));
    window.expire(now + LOCK);
    assert_eq!((window.start(), fetch(window, 1, 10, false, now)), (1, vec![(1..2, 5)]));
}

#[test]
fn one_bad_acknowledgement_undoes_its_list() {
    let (window, now) = (&mut Window::new(&ShareState::default(), RULES), Instant::now());
    fetch(window, 1, 10, false, now);
    fetch(window, 2, 10, false, now);
    let refused = window.acknowledge("1", &[(0..5, Accept), (9..11, Accept)], now);
    assert!(matches!(refused, Err(ShareError::NotLocked)));
    assert!(matches!(window.acknowledge("2", &[(10..21, Accept)], now), Err(ShareError::NeverAcquired)));
    assert_eq!((window.version(), window.locked_records()), (0, 20));

    window.acknowledge("1", &[(0..5, Accept), (5..10, Renew)], now + LOCK / 2).unwrap();
    assert!(matches!(window.acknowledge("2", &[(10..20, Accept)], now + LOCK), Err(ShareError::NotLocked)));
    window.acknowledge("1", &[(0..10, Accept)], now + LOCK).unwrap();
    assert_eq!(window.start(), 10);
}

#[test]
fn a_constrained_window_takes_one_record_at_a_time() {
    let (window, now) = (&mut Window::new(&ShareState::default(), RULES), Instant::now());
    window.is_constrained = true;
    assert_eq!(fetch(window, 1, 50, false, now), [(0..1, 1)]);
    assert_eq!(fetch(window, 2, 50, false, now), []);
    window.acknowledge("1", &[(0..1, Accept)], now).unwrap();
    assert_eq!(fetch(window, 1, 50, false, now), [(1..2, 1)]);
}

/// What is known of one offset.
#[derive(Clone, Copy, Debug, Default)]
struct Model {
    locked_to: Option<u64>,
    failed_deliveries: i16,
    is_done: bool,
}

#[test]
fn each_record_has_one_worker_and_ends_within_its_deliveries() {
    for seed in 0..200 {
        let (mut choices, now) = (Choices::new(seed), Instant::now());
        let rules = Rules { has_dead_letters: seed % 2 == 0, ..RULES };
        let (mut window, mut model) =
            (Window::new(&ShareState::default(), rules), vec![Model::default(); 20_000]);
        let fail = |one: &mut Model| {
            (one.locked_to, one.failed_deliveries) = (None, one.failed_deliveries + 1);
            one.is_done = one.failed_deliveries == RULES.delivery_limit;
        };
        for _ in 0..150 {
            let (session, first) = (choices.below(3), window.start() + choices.below(25) as i64);
            let offsets = first..first + 1 + choices.below(6) as i64;
            let indexes = offsets.start as usize..offsets.end as usize;
            match choices.below(12) {
                0..=2 => {
                    for (offsets, count) in
                        fetch(&mut window, session, 1 + choices.below(20) as i64, seed % 3 == 0, now)
                    {
                        for one in &mut model[offsets.start as usize..offsets.end as usize] {
                            assert_eq!((one.locked_to, one.is_done), (None, false), "seed {seed}");
                            assert_eq!(count, one.failed_deliveries + 1, "seed {seed}");
                            one.locked_to = Some(session);
                        }
                    }
                }
                3..=7 => {
                    let kind = [Accept, Accept, Release, Reject][choices.below(4) as usize];
                    let is_locked = model[indexes.clone()].iter().all(|one| one.locked_to == Some(session));
                    let answer = window.acknowledge(&session.to_string(), &[(offsets, kind)], now);
                    assert_eq!(answer.is_ok(), is_locked, "seed {seed}");
                    for one in model[indexes].iter_mut().filter(|_| is_locked) {
                        fail(one);
                        one.is_done |= kind != Release;
                    }
                }
                8 => {
                    window.release_session(session);
                    model[..window.end as usize]
                        .iter_mut()
                        .filter(|one| one.locked_to == Some(session))
                        .for_each(fail);
                }
                9 if choices.below(4) == 0 => {
                    model[..window.end as usize].iter_mut().for_each(|one| one.locked_to = None);
                    window = Window::new(&window.durable(), rules);
                }
                10 => {
                    let letters: Vec<_> = window.dead_letters().map(|it| it.first..it.end).collect();
                    assert!(
                        letters.iter().cloned().flatten().all(|at| model[at as usize].is_done),
                        "seed {seed}"
                    );
                    window.finish_dead_letters(letters);
                }
                _ => save(&mut window),
            }
            assert!(model[..window.start() as usize].iter().all(|one| one.is_done), "seed {seed}");
        }
    }
}

#[test]
fn gaps_and_trims_move_the_start() {
    let (window, now) = (&mut Window::new(&ShareState::default(), RULES), Instant::now());
    window.skip(0..1_000_000);
    assert_eq!(fetch(window, 1, 10, false, now), [(1_000_000..1_000_010, 1)]);
    window.trim(1_000_005);
    assert_eq!(window.locked_records(), 5);
    window.trim(2_000_000);
    assert_eq!(window.durable(), ShareState { start_offset: 2_000_000, ranges: Vec::new() });
    window.acknowledge("1", &[(1_000_000..1_000_010, Accept)], now).unwrap();
}
