//! Tests of applying an entry that sets group time back.

use topology::GroupId;

use super::*;

fn entry(time_ms: u64, sets_time: bool, session: u64) -> Bytes {
    let mut effects = EffectsBuilder::default();
    effects.session(session, 1, 0, b"reply");
    if sets_time {
        effects.set_time();
    }
    effects.finish(1, time_ms)
}

#[test]
fn time_goes_back_on_followers_and_in_the_stored_state() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "none").unwrap();
    let log = [entry(9_000, false, 1), entry(5_000, true, 2), entry(4_000, false, 3)];
    // Restart the replica after `stored` entries, which is also the state that a snapshot would give it.
    for stored in 0..=3 {
        let open = || GroupState::open(engine.open(GroupId(stored + 1)).unwrap()).unwrap();
        let mut state = open();
        for (index, entry) in (1..).zip(&log) {
            state.apply(log_id(index), entry).unwrap();
            if index == stored {
                state.start_flush().run().unwrap();
                state.db().flush().unwrap();
                drop(state);
                state = open();
                assert_eq!(state.applied.index(), stored);
            }
        }
        assert_eq!((state.applied.time_ms, state.applied.format), (5_000, topology::Format(4)));
        let active = [1, 2, 3].map(|session| state.sessions.get(session).unwrap().active_ms);
        assert_eq!(active, [5_000; 3], "no session was active later than now");
    }
}
