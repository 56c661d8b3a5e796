//! The mutation fuzzer that the tests named `fuzz_*` share.
//!
//! An input is a list of [`Part`]s. The fuzzer changes the parts and their order, and the test then assembles them
//! with correct lengths and checksums, so that inputs get past a parser's first checks. Inputs that the parser accepts
//! are changed further. A case fails if it panics, hangs, or makes one huge allocation.
//!
//! The cases depend only on `MIRAFT_FUZZ_SEED`. A test runs a fixed number of them, or as many as fit into
//! `MIRAFT_FUZZ_SECONDS`. The fuzzer deliberately measures no code coverage, which needs a special build.

pub mod allocator;
mod mutate;

use std::{
    fmt,
    io::{self, Write as _},
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, Mutex,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use self::mutate::Mutator;

/// The time after which a case counts as hanging. A case normally takes less than a millisecond.
const HANG: Duration = Duration::from_secs(60);
/// The number of accepted inputs that are kept to be changed further.
const KEPT_MAX: usize = 256;

/// A piece of an input: a letter that tells the test how to assemble it, and the bytes that the fuzzer changes.
pub type Part = (char, Vec<u8>);

pub fn part(kind: char, bytes: impl AsRef<[u8]>) -> Part {
    (kind, bytes.as_ref().to_vec())
}

/// Returns one part for each of the words in `text`.
pub fn words(kind: char, text: &str) -> Vec<Part> {
    text.split(' ').map(|word| part(kind, word)).collect()
}

/// Returns the bytes of all parts, without any framing.
pub fn concat(parts: &[Part]) -> Vec<u8> {
    parts.iter().flat_map(|(_, bytes)| bytes).copied().collect()
}

pub struct Fuzzer<'a> {
    /// Valid inputs.
    pub samples: Vec<Vec<Part>>,
    /// Byte strings that mean something to the parser.
    pub dictionary: &'a [&'a [u8]],
    /// The number of cases in a run of the slow tier without a time.
    pub cases: u32,
    /// The maximum size of an input, in bytes.
    pub bytes_max: usize,
}

impl Fuzzer<'_> {
    /// Calls `check` for the samples and for inputs derived from them. `check` asserts its test's properties, and
    /// returns true if the parser accepted the input.
    pub fn run(&self, mut check: impl FnMut(&[Part]) -> bool) {
        let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
        let (seed, seconds) = (number("MIRAFT_FUZZ_SEED").unwrap_or(1), number("MIRAFT_FUZZ_SECONDS"));
        let runner = Runner::start(seed);
        for sample in &self.samples {
            assert!(runner.run(sample, &mut check), "a sample is refused: {}", runner.case());
        }
        let (mut mutator, mut kept) = (Mutator::new(seed, self), Vec::<Vec<Part>>::new());
        let (started, mut cases, mut accepted) = (Instant::now(), 0, 0);
        while seconds.map_or(cases < u64::from(crate::cases(self.cases)), |seconds| {
            started.elapsed().as_secs() < seconds
        }) {
            let parents = if kept.is_empty() || mutator.below(2) == 0 { &self.samples } else { &kept };
            let parent = mutator.pick(parents);
            let input = mutator.child_of(parent);
            cases += 1;
            if runner.run(&input, &mut check) {
                accepted += 1;
                if kept.len() == KEPT_MAX {
                    kept.swap_remove(mutator.below(KEPT_MAX));
                }
                kept.push(input);
            }
        }
        let summary =
            format!("{}, seed {seed}: {accepted} of {cases} inputs were accepted", runner.case().test);
        if seconds.is_some() {
            shout(&summary);
        }
        // A test whose inputs all fail the first check, or that cannot tell, would prove nothing.
        assert!(accepted * 50 >= cases && accepted < cases, "{summary}");
    }
}

/// The case that is running, with all that is needed to repeat it.
#[derive(Clone, Default)]
struct Case {
    test: String,
    seed: u64,
    number: u64,
    input: Vec<Part>,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, MIRAFT_FUZZ_SEED={}, case {}, input:", self.test, self.seed, self.number)?;
        self.input.iter().try_for_each(|(kind, bytes)| write!(f, "\n  {kind} \"{}\"", bytes.escape_ascii()))
    }
}

/// Runs cases, while a thread watches that each of them ends.
struct Runner {
    case: Arc<Mutex<Case>>,
    /// The channel whose closing stops the watching thread.
    _alive: mpsc::Sender<()>,
}

impl Runner {
    fn start(seed: u64) -> Self {
        let test = thread::current().name().unwrap_or_default().to_owned();
        let case = Arc::new(Mutex::new(Case { test, seed, ..Case::default() }));
        let ((alive, stopped), watched) = (mpsc::channel(), case.clone());
        thread::spawn(move || {
            let mut seen = None;
            while stopped.recv_timeout(HANG) == Err(RecvTimeoutError::Timeout) {
                let case = watched.lock().unwrap();
                if seen.replace(case.number) == Some(case.number) {
                    shout(&format!("a case hangs: {case}"));
                    std::process::abort();
                }
            }
        });
        Self { case, _alive: alive }
    }

    fn case(&self) -> Case {
        self.case.lock().unwrap().clone()
    }

    fn run(&self, input: &[Part], check: &mut impl FnMut(&[Part]) -> bool) -> bool {
        {
            let mut case = self.case.lock().unwrap();
            (case.number, case.input) = (case.number + 1, input.to_vec());
        }
        let (outcome, largest) =
            allocator::watch(&self.case, || panic::catch_unwind(AssertUnwindSafe(|| check(input))));
        assert!(largest <= allocator::BYTES_MAX, "a case allocated {largest} bytes at once: {}", self.case());
        outcome.unwrap_or_else(|_| panic!("a case panicked: {}", self.case()))
    }
}

/// Writes a line past the test harness, which shows captured output only after a test has failed in the usual way.
fn shout(line: &str) {
    let _nowhere_to_report = writeln!(io::stderr(), "{line}");
}
