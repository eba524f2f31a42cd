//! Conversations that are erased and begin again under the same id, before, during and after checkpoints.

use std::collections::HashSet;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use proptest::prelude::*;

use super::super::*;
use crate::conversation::{
    Action, Command, Conversation, EVENT_RUN, ErasuresDone, EventId, FrameLocation, History, Idempotency,
    NewMessage, Outcome, Put, Rejection, RoleKind, Watermark, Watermarks, Write, Written, changes_after,
};
use crate::store::testing::{Fixture, id, open_store};
use crate::store::{Batch, Copied, ERASED, Index, IndexError, SledIndex, UnlockedRead};

/// An index whose writes a test can hold up.
struct SlowIndex {
    engine: SledIndex,
    gate: Mutex<()>,
    /// Writes that have come to the gate.
    arrived: AtomicUsize,
}

impl SlowIndex {
    fn open(dir: &Path) -> Arc<Self> {
        let engine = SledIndex::open(&dir.join("index"), 1 << 20).unwrap();
        Arc::new(Self { engine, gate: Mutex::default(), arrived: AtomicUsize::new(0) })
    }
}

impl Index for SlowIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        self.engine.get(key)
    }

    fn scan<'a>(&'a self, prefix: &[u8], from: &[u8]) -> Records<'a> {
        self.engine.scan(prefix, from)
    }

    fn write(&self, batch: Batch) -> Result<(), IndexError> {
        self.arrived.fetch_add(1, Ordering::SeqCst);
        let _open = self.gate.lock();
        self.engine.write(batch)
    }

    fn sync(&self) -> Result<(), IndexError> {
        self.engine.sync()
    }

    fn renew(&self, copied: Copied<'_>) -> Result<(), IndexError> {
        self.engine.renew(copied)
    }

    fn disk_bytes(&self) -> u64 {
        self.engine.disk_bytes()
    }
}

/// Number of runs in outlines of several. See [`History::outline`].
const SEVERAL: u64 = 2;

/// What one conversation goes through.
#[derive(Debug, Clone)]
enum Step {
    Append(usize),
    /// Appends a message under this idempotency key.
    AppendOnce(u8),
    /// Appends a message with this id of its own.
    AppendWithId(u8),
    /// Changes the settings this many times.
    Settings(u64),
    Erase,
    /// Reads all of it, which warms the caches.
    Read,
    /// These steps come while the checkpoint writes.
    Checkpoint(Vec<Step>),
    /// Saves everything, and opens the store again with empty caches.
    Reopen,
}

/// A store with one conversation, and what it should hold.
struct Generations {
    store: Arc<GroupStore>,
    index: Arc<SlowIndex>,
    at: u64,
    /// The number of this generation, which is also the token count of each of its messages.
    generation: u32,
    exists: bool,
    first_version: u64,
    version: u64,
    events: u64,
    keys: HashSet<u8>,
    event_ids: HashSet<u8>,
    _dir: tempfile::TempDir,
}

impl Generations {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let index = SlowIndex::open(dir.path());
        Self {
            store: Arc::new(open_store(index.clone(), 1 << 20)),
            index,
            at: 0,
            generation: 1,
            exists: false,
            first_version: 0,
            version: 0,
            events: 0,
            keys: HashSet::new(),
            event_ids: HashSet::new(),
            _dir: dir,
        }
    }

    fn apply(&mut self, encoded: Bytes) -> Outcome {
        self.at += 1;
        let at = Applied { term: 1, leader: 1, index: self.at };
        self.store.apply(at, encoded, FrameLocation::default()).unwrap().unwrap()
    }

    fn command(&mut self, action: Action) -> Outcome {
        self.apply(Command::new(id("c"), 1, action).encode())
    }

    fn create_if_missing(&mut self) {
        if !self.exists {
            let late = self.append(1, None);
            assert_eq!(late, Outcome::Rejected(Rejection::NotFound));
            self.command(Action::Put(Put::default()));
            self.exists = true;
        }
    }

    fn message(&self) -> NewMessage {
        let body = r#""role":"user","parts":[],"metadata":{}"#.into();
        NewMessage {
            body,
            token_count: self.generation,
            role: RoleKind::User,
            parts: Vec::new(),
            hints: Default::default(),
        }
    }

    fn append(&mut self, count: usize, key: Option<u8>) -> Outcome {
        let message = self.message();
        let idempotency = key.map(|key| Idempotency { key: [key; 16], body: [1; 16] });
        self.command(Action::Append { messages: vec![message; count], idempotency, if_version: None })
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Append(count) => {
                self.create_if_missing();
                self.append(*count, None);
                self.events += *count as u64;
                self.version += *count as u64;
            }
            Step::AppendOnce(key) => {
                self.create_if_missing();
                let is_new = self.keys.insert(*key);
                let Outcome::Appended { deduped, .. } = self.append(1, Some(*key)) else { panic!() };
                assert_eq!(deduped, !is_new, "keys of an earlier generation are unknown");
                self.events += u64::from(is_new);
                self.version += u64::from(is_new);
            }
            Step::AppendWithId(event_id) => {
                self.create_if_missing();
                let is_new = self.event_ids.insert(*event_id);
                let own = EventId { id: (*event_id).into(), content: 1 };
                let write =
                    Write { messages: vec![self.message()], event_ids: vec![Some(own)], ..Write::default() };
                let outcome = self.command(Action::Write(Box::new(write)));
                let Outcome::Written(Written { deduped, .. }) = outcome else { panic!("{outcome:?}") };
                assert_eq!(deduped, !is_new, "ids of an earlier generation are unknown");
                self.events += u64::from(is_new);
                self.version += u64::from(is_new);
            }
            Step::Settings(count) => {
                self.create_if_missing();
                for _ in 0..*count {
                    let token_budget = Some(1_000 + self.at);
                    self.command(Action::Put(Put { token_budget, ..Put::default() }));
                    self.version += 1;
                }
            }
            Step::Erase => {
                self.create_if_missing();
                assert_eq!(self.command(Action::Erase), Outcome::Erased { index: self.at });
                self.exists = false;
                self.generation += 1;
                self.first_version = self.version + 1;
                self.version = self.first_version;
                self.events = 0;
                self.keys.clear();
                self.event_ids.clear();
            }
            Step::Read => self.check(),
            Step::Checkpoint(meanwhile) => self.checkpoint(meanwhile),
            Step::Reopen => {
                self.store.checkpoint().unwrap();
                let records = self.at as usize % 2 * (1 << 20);
                self.store = Arc::new(open_store(self.index.clone(), records));
                self.store.verify().unwrap();
            }
        }
    }

    fn checkpoint(&mut self, meanwhile: &[Step]) {
        let store = self.store.clone();
        let index = self.index.clone();
        let shut = index.gate.lock();
        let arrived = index.arrived.load(Ordering::SeqCst);
        let saving = thread::spawn(move || store.checkpoint().unwrap());
        while index.arrived.load(Ordering::SeqCst) == arrived && !saving.is_finished() {
            thread::yield_now();
        }
        for step in meanwhile {
            self.step(step);
            self.check();
        }
        drop(shut);
        saving.join().unwrap();
        self.store.verify().unwrap();
    }

    /// Reads everything, under the lock and without it.
    fn check(&self) {
        let id = id("c");
        let generation = u64::from(self.generation);
        let expected = self.exists.then(|| {
            let runs = self.events / EVENT_RUN;
            let in_several = (runs >= SEVERAL).then_some(SEVERAL * EVENT_RUN * generation);
            (
                self.first_version,
                self.version,
                runs * EVENT_RUN * generation,
                in_several,
                self.events * generation,
            )
        });
        let look = |c: &Conversation, history: &dyn History| {
            let runs = c.full_event_runs();
            let tokens = |first_seq, runs| history.outline(&id, first_seq, runs).unwrap().tokens;
            let in_runs: u64 = (0..runs).map(|run| tokens(1 + run * EVENT_RUN, 1)).sum();
            let in_several = (runs >= SEVERAL).then(|| tokens(1, SEVERAL));
            let changes = changes_after(c, &id, history, 0, usize::MAX, u64::MAX).unwrap();
            let versions: Vec<u64> = changes.iter().map(|change| change.version()).collect();
            assert_eq!(versions, Vec::from_iter(c.first_version() + 1..=c.version()));
            let tokens =
                changes.iter().filter_map(|change| change.event()).map(|event| u64::from(event.token_count));
            (c.first_version(), c.version(), in_runs, in_several, tokens.sum::<u64>())
        };
        let unlocked = self.store.read_unlocked(&id, usize::MAX, look).unwrap();
        assert_eq!(unlocked, UnlockedRead::Done(expected));
        assert_eq!(self.store.read(&id, |c, history| look(c, history)).unwrap(), expected);
        let ids = self.store.ids_after("", None, 10);
        assert_eq!(ids.unwrap().len(), usize::from(self.exists));
        // The contents wait for a checkpoint.
        if self.store.index_lock.is_locked() {
            return;
        }
        let (_, contents) = self.store.contents(&id).unwrap();
        let count = |contents: Contents| {
            let ids: u64 = contents.event_ids.iter().map(|(_, run)| run.len()).sum();
            (contents.keys.len(), ids as usize)
        };
        let known = self.exists.then_some((self.keys.len(), self.event_ids.len()));
        assert_eq!(contents.map(count), known);
    }
}

fn small_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (1..300_usize).prop_map(Step::Append),
        2 => (0..8_u8).prop_map(Step::AppendOnce),
        2 => (0..8_u8).prop_map(Step::AppendWithId),
        1 => (1..400_u64).prop_map(Step::Settings),
        3 => Just(Step::Erase),
        2 => Just(Step::Read),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => small_step(),
        3 => proptest::collection::vec(small_step(), 0..5).prop_map(Step::Checkpoint),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn a_new_generation_has_nothing_of_the_old_one(steps in proptest::collection::vec(step(), 1..25)) {
        let mut generations = Generations::new();
        for step in steps {
            generations.step(&step);
        }
        generations.check();
        generations.checkpoint(&[]);
        generations.check();
    }
}

#[test]
fn a_name_that_comes_late_must_leave_the_disk_again() {
    let mut generations = Generations::new();
    generations.step(&Step::Append(1));
    generations.step(&Step::Erase);
    let named = |generations: &Generations| -> Vec<u64> {
        generations.store.erasures_from(0, 100).unwrap().into_iter().map(|(at, _)| at).collect()
    };
    let erased = generations.at;
    assert_eq!(named(&generations), [erased]);
    let append = generations.append(1, None);
    assert_eq!(append, Outcome::Rejected(Rejection::NotFound));
    assert_eq!(generations.command(Action::Erase), Outcome::Erased { index: erased });
    let watermark = Watermark { id: id("c"), archived_version: 1 };
    generations.apply(Watermarks::new(vec![watermark]).encode());
    // An id that was never erased leaves no trace.
    let other = Command::new(id("other"), 1, Action::Erase).encode();
    assert_eq!(generations.apply(other), Outcome::Rejected(Rejection::NotFound));
    assert_eq!(named(&generations), [erased, erased + 1, erased + 2, erased + 3]);
    let open = generations.store.open_erasures().unwrap();
    assert_eq!((open.count, open.from, open.upto), (4, erased, erased + 3));
    assert!(generations.store.erasures_from(erased + 3, 1).unwrap()[0].1.is_archived, "the archive named it");
    assert_eq!(generations.store.erasures_from(erased, 2).unwrap().len(), 2);
    assert!(generations.store.shared.wipes.due_at(std::time::Duration::ZERO).is_some());

    let done = |upto_index| ErasuresDone::new(upto_index, 1).encode();
    assert_eq!(generations.apply(done(erased)), Outcome::ErasuresDone { erasures: 1 });
    assert_eq!(generations.store.open_erasures().map(|open| open.from), Some(erased + 1));
    assert_eq!(generations.apply(done(erased + 3)), Outcome::ErasuresDone { erasures: 3 });
    assert_eq!(generations.store.open_erasures(), None);
    generations.step(&Step::Append(1));
    generations.check();
}

/// Otherwise a reader that continues after the entry would miss the rest.
#[test]
fn what_one_entry_names_is_read_as_a_whole() {
    let mut fixture = Fixture::new(0);
    let names = ["a", "b", "c"];
    for name in names {
        fixture.command(name, Action::Put(Put::default()));
        fixture.command(name, Action::Erase);
    }
    let watermarks = names.map(|name| Watermark { id: id(name), archived_version: 0 });
    fixture.apply(Watermarks::new(watermarks.into()).encode());
    let named = |from, limit| -> Vec<u64> {
        let records = fixture.store.erasures_from(from, limit).unwrap();
        records.into_iter().map(|(at, _)| at).collect()
    };
    assert_eq!(named(0, 2), [2, 4]);
    assert_eq!(named(5, 2), [6, 7, 7, 7]);
}

#[test]
fn late_writes_get_their_outcome_without_the_log() {
    let mut generations = Generations::new();
    generations.step(&Step::Append(1));
    let encoded = |action| Command::new(id("c"), 1, action).encode();
    let late = encoded(Action::Tombstone);
    let put = encoded(Action::Put(Put::default()));
    assert_eq!(generations.store.outcome_if_erased(&late).unwrap(), None);
    generations.step(&Step::Erase);
    assert_eq!(
        generations.store.outcome_if_erased(&late).unwrap(),
        Some(Outcome::Rejected(Rejection::NotFound))
    );
    let again = generations.store.outcome_if_erased(&encoded(Action::Erase)).unwrap();
    assert_eq!(again, Some(Outcome::Erased { index: generations.at }));
    assert_eq!(generations.store.outcome_if_erased(&put).unwrap(), None, "it begins a new generation");
    assert!(generations.store.was_erased_beyond(&id("c"), 1).unwrap());
    assert!(!generations.store.was_erased_beyond(&id("c"), 2).unwrap());
    generations.apply(put);
    assert_eq!(generations.store.outcome_if_erased(&late).unwrap(), None);
    assert!(!generations.store.was_erased_beyond(&id("c"), 1).unwrap());
}

#[test]
fn watchers_learn_of_an_erasure() {
    let mut generations = Generations::new();
    generations.step(&Step::Append(1));
    let watcher = generations.store.watch(&id("c")).unwrap();
    generations.step(&Step::Erase);
    assert_eq!(*watcher.borrow(), ERASED);
    assert_eq!(*generations.store.watch(&id("c")).unwrap().borrow(), ERASED, "those that come late, too");
    generations.step(&Step::Append(1));
    assert_eq!(*generations.store.watch(&id("c")).unwrap().borrow(), 3);
}
