//! What the model does not draw: large sizes, and a cluster that has forgotten a revision.

use super::super::survey::MAX_OTHERS;
use super::*;
use crate::cli::error::exit;
use crate::cli::loader::tests::Cancelling;
use crate::kv::MAX_DELETED;

const YES: UndoArgs = UndoArgs { includes_leased: false, is_dry_run: false, is_confirmed: true };

impl Site {
    fn undo(&self, id: Index) -> ([u64; 5], u8) {
        self.undo_with(id, None, &YES, |_| true).unwrap()
    }

    /// Undoes a deletion, and runs `act` before each of its first `times` writes that has `word`.
    fn undo_after(
        &self,
        id: Index,
        (word, mut times): (&'static str, usize),
        act: impl Fn(&Site) + Send + 'static,
    ) -> ([u64; 5], u8) {
        let site = self.clone();
        let hook = move |ask: &Ask| {
            if let Ask::Submit(command) = ask
                && times > 0
                && command.windows(word.len()).any(|window| window == word.as_bytes())
            {
                times -= 1;
                act(&site);
            }
            true
        };
        self.undo_with(id, None, &YES, hook).unwrap()
    }

    fn fill(&self, database: u8, prefix: &str, count: usize) {
        for numbers in Vec::from_iter(0..count).chunks(1000) {
            let pairs = String::from_iter(numbers.iter().map(|n| format!(" {prefix}{n:05} v")));
            self.redis(database, &format!("mset{pairs}"));
        }
    }

    /// Fails every earlier `WATCH` in database 1, as a flood of deletions would.
    fn forget(&self) {
        self.fill(2, "moved", 1001);
        self.redis(0, "swapdb 1 2;swapdb 1 2");
    }

    fn names(&self, database: u8) -> Vec<String> {
        self.keys().into_keys().filter(|name| name.0 == database).map(|name| name.1).collect()
    }
}

#[test]
fn a_write_counts_only_if_it_follows_the_deletion_within_their_entry_and_takes_effect() {
    let site = Site::new();
    site.redis(1, "mset after old refused old");
    let id = site.redis(1, "set before new;flushdb;set after new;del after");
    // The store refuses an empty key, and rolls the transaction back.
    let set = |key: &'static str| vec!["set".into(), key.into(), "new".into()];
    assert!(site.clerk.redis(vec![transaction(1, [set("refused"), set("")])]).unwrap()[0].is_err());

    assert_eq!(site.undo(id), ([2, 0, 0, 0, 1], 1));
    assert_eq!(site.names(1), ["before", "refused"]);
}

#[test]
fn a_swap_of_whole_databases_writes_the_keys_that_arrive() {
    let site = Site::new();
    site.redis(1, "mset moved00000 old other old");
    site.fill(2, "moved", 1001);
    let id = site.redis(1, "flushdb;swapdb 1 2;del moved00000");
    assert_eq!(site.undo(id), ([1, 0, 0, 0, 1], 1));
}

#[test]
fn a_key_that_two_steps_delete_is_restored_only_if_both_values_are_equal() {
    let site = Site::new();
    site.redis(0, "rpush a/-queue 1 2 3;set a/-same v");
    site.fill(0, "a/", MAX_DELETED - 1);
    let id = site.delete("a/");
    site.redis(0, "rpush a/-queue 4;set a/-same v;set a/-new v");
    site.delete("a/");

    let args = UndoArgs { is_dry_run: true, ..YES };
    let counts = [MAX_DELETED as u64 + 1, 0, 0, 0, 1];
    let answer = site.undo_with(id, None, &args, |_| true).unwrap();
    assert_eq!(answer, (counts, 0), "a part of the queue counts as restored");
}

#[test]
fn a_file_is_not_used_if_its_deletion_has_gone_on() {
    let site = Site::new();
    site.fill(0, "a/", MAX_DELETED + 1);
    let id = site.delete("a/");
    assert!(site.undo_with(id, None, &YES, |ask| !matches!(ask, Ask::Submit(_))).is_err());
    site.redis(1, "set other v");
    site.undo(site.redis(1, "flushdb"));
    assert!(site.has_file(id, None));
    site.delete("a/");

    let args = UndoArgs { is_dry_run: true, ..YES };
    let (counts, _) = site.undo_with(id, None, &args, |_| true).unwrap();
    assert_eq!(counts[0], MAX_DELETED as u64 + 1, "the later step is left out");
}

#[test]
fn a_forgotten_revision_is_replaced_by_a_further_replay() {
    let site = Site::new();
    site.redis(1, "mset ended old untouched old");
    let id = site.redis(1, "flushdb");
    let answer = site.undo_after(id, ("untouched", 1), |site| {
        site.redis(1, "set ended new;del ended");
        site.forget();
    });
    assert_eq!(site.names(1), ["untouched"], "an ended key is back");
    assert_eq!(answer, ([1, 0, 0, 0, 1], 1));
}

#[test]
fn a_store_that_keeps_forgetting_does_not_stop_an_undo() {
    let site = Site::new();
    site.redis(1, "mset taken old untouched old");
    let id = site.redis(1, "flushdb");
    let answer = site.undo_after(id, ("untouched", 6), |site| {
        site.redis(1, "set taken new");
        site.forget();
    });
    assert_eq!(answer, ([1, 0, 0, 0, 1], 1), "a busy store has stopped the undo");
}

#[test]
fn a_key_from_before_a_revision_that_was_given_up_is_not_overwritten() {
    let site = Site::new();
    // The last key is in a later batch than the one whose `WATCH` fails.
    site.fill(1, "key", 1001);
    let id = site.redis(1, "flushdb");
    let answer = site.undo_after(id, ("key00000", 1), |site| {
        site.redis(1, "set key01000 new");
        site.forget();
        site.compact();
    });
    assert_eq!(answer, ([1000, 0, 0, 0, 1], 1), "a later write is overwritten");
}

#[test]
fn a_large_collection_is_watched_until_it_gets_its_name() {
    let large = format!("rpush list{}", format!(" {}", "v".repeat(100_000)).repeat(4));
    for (is_written, forgets) in [(true, false), (true, true), (false, true)] {
        let site = Site::new();
        site.redis(1, &large);
        let (before, id) = (site.keys(), site.redis(1, "flushdb"));
        let answer = site.undo_after(id, ("list~load-", 1), move |site| {
            if is_written {
                site.redis(1, "rpush list job;lpop list");
            }
            if forgets {
                site.forget();
            }
        });

        let mut after = site.keys();
        after.retain(|name, _| name.0 == 1);
        let expected = if is_written {
            (Keys::new(), ([0, 0, 0, 0, 1], 1))
        } else {
            (before, ([1, 0, 0, 0, 0], 0))
        };
        assert_eq!((after, answer), expected, "written: {is_written}, forgotten: {forgets}");
    }
}

#[test]
fn a_repetition_without_the_log_takes_the_writes_from_its_file() {
    for is_interrupted in [true, false] {
        let site = Site::new();
        site.redis(1, "mset ended old later old untouched old");
        let id = site.redis(1, "flushdb");
        site.redis(1, "set ended new;del ended");
        let mut writes = 0;
        let first = site.undo_with(id, None, &YES, move |ask| {
            writes += usize::from(matches!(ask, Ask::Submit(_)));
            !is_interrupted || writes < 2
        });
        assert_eq!(first.is_err(), is_interrupted);
        site.redis(1, "del later");
        site.forget();
        site.compact();

        let (_, code) = site.undo(id);
        let expected = if is_interrupted { &["later", "untouched"][..] } else { &["untouched"] };
        assert_eq!(site.names(1), expected, "an ended key is back");
        assert_eq!(code, 1);
    }
}

#[test]
fn of_too_many_other_deletions_the_largest_are_saved() {
    let site = Site::new();
    let delete = |keys| {
        site.fill(1, "key", keys);
        site.redis(1, "flushdb")
    };
    let smallest = delete(1);
    let others = Vec::from_iter((0..MAX_OTHERS).map(|_| delete(2)));
    site.redis(2, "set own v");
    assert_eq!(site.undo(site.redis(2, "flushdb")), ([1, 0, 0, 0, 0], 0));
    assert!(others.iter().all(|id| site.has_file(*id, None)) && !site.has_file(smallest, None));
}

#[test]
fn a_deletion_that_is_undone_is_not_saved_again() {
    let site = Site::new();
    let ids = [1, 2].map(|database| site.redis(database, "sadd set a b;flushdb"));
    for id in ids {
        assert_eq!(site.undo(id), ([1, 0, 0, 0, 0], 0));
    }
    assert!(!ids.iter().any(|id| site.has_file(*id, None)));
}

#[test]
fn a_cancelled_undo_is_called_not_executed_only_if_it_restored_nothing() {
    let mut has_restored_in_doubt = false;
    for case in Cancelling::cases() {
        let site = Site::new();
        site.redis(1, "set a v;rpush b v");
        let id = site.redis(1, "flushdb");
        let interrupt = Arc::new(Interrupt::that_ends());
        let _busy = interrupt.begin();
        let clerk = Cancelling::clerk(&site.clerk, case, Some(interrupt.clone()));
        let directories = [(); 2].map(|()| site.directory.path().into());
        let undo = Undo::new(&clerk, id, None, &YES, directories, &interrupt);
        let Err(failure) = undo.and_then(|undo| undo.run()) else { break };
        if !site.names(1).is_empty() {
            assert_eq!(failure.code(), exit::UNKNOWN, "keys are back, but: {failure}");
            has_restored_in_doubt = true;
        }
    }
    assert!(has_restored_in_doubt);
}
