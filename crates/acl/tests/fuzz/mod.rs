//! Fuzzes ACL rules and ACL files.

use acl::{Channels, User};
use test_kit::fuzzer::{Fuzzer, allocator::Watched, words};

#[global_allocator]
static ALLOCATOR: Watched = Watched;

const RULES: [&str; 5] = [
    "on >secret <secret >other ~cache:* %R~read:[a-z]* %W~w?\\* &news.* +@read -keys +config|get +select|0",
    "off nopass allkeys allchannels allcommands -@dangerous -client|kill skip-sanitize-payload",
    "on +get (~a +set &c) ( %RW~b* resetchannels +@list ) clearselectors (+ping)",
    "reset #5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8 resetpass resetkeys nocommands",
    "on ~* &* +@all -get +get|k -@write +@string",
];
const DICTIONARY: &[&[u8]] = &[
    b"", b" ", b"\n", b"\r", b"\t", b"\0", b"(", b")", b"\"", b"'", b"\\", b"|", b"*", b"[", b"~", b"%",
    b"&", b"+", b"-", b"@", b"#", b"!", b"%RW~*", b"default", b"user",
];
const COMMANDS: [&str; 9] = [
    "get cache:1",
    "get k",
    "set a 1",
    "lpush b1 x",
    "select 0",
    "config get x",
    "client kill x",
    "publish news.1 x",
    "sort a by w*",
];

/// Returns the decision about each of the commands.
fn verdicts(user: &User) -> [bool; COMMANDS.len()] {
    COMMANDS.map(|command| {
        let argv: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        user.check(0, commands::resolve(&argv).unwrap(), &argv[1..]).is_ok()
    })
}

#[test]
fn fuzz_acl_rules() {
    let samples = RULES.map(|rules| words('r', rules)).into();
    Fuzzer { samples, dictionary: DICTIONARY, cases: 3000, bytes_max: 600 }.run(|parts| {
        let rules: Vec<_> = parts.iter().map(|(_, rule)| &rule[..]).collect();
        let mut user = User::new(Channels::None);
        if user.set(&rules, Channels::None).is_err() {
            assert_eq!(user, User::new(Channels::None));
            return false;
        }
        // Other proxies and the storage nodes know a user only by its stored form.
        let stored = User::from_stored(&user.stored()).unwrap();
        assert_eq!((stored.stored(), verdicts(&stored)), (user.stored(), verdicts(&user)));
        true
    });
}

/// Returns true if a selector of the user has a parenthesis or a quote, which a file cannot escape.
fn is_ambiguous(user: &User) -> bool {
    user.selectors[1..]
        .iter()
        .flat_map(|selector| selector.words())
        .flatten()
        .any(|byte| b"()\"'".contains(&byte))
}

#[test]
fn fuzz_acl_files() {
    let file = |pair: &[&str]| words('r', &format!("user alice {} \r\nuser default {} \n", pair[0], pair[1]));
    Fuzzer {
        samples: RULES.windows(2).map(file).collect(),
        dictionary: DICTIONARY,
        cases: 2000,
        bytes_max: 800,
    }
    .run(|parts| {
        let content = parts.iter().map(|(_, word)| &word[..]).collect::<Vec<_>>().join(&b' ');
        let Ok(users) = acl::file::parse("users.acl", &content, Channels::None) else { return false };
        // ACL SAVE must refuse, or write a file that ACL LOAD and the next start accept.
        let saved = match acl::file::saved(users.iter().map(|(name, user)| (&name[..], user))) {
            Ok(saved) => saved,
            Err(name) => {
                assert!(is_ambiguous(&users[name]), "{}", users[name].stored().escape_ascii());
                return true;
            }
        };
        let loaded = acl::file::parse("users.acl", &saved, Channels::None);
        let loaded = loaded.unwrap_or_else(|errors| panic!("{}", errors.escape_ascii()));
        let described = |(name, user): (&Vec<u8>, &User)| (name.clone(), user.stored(), verdicts(user));
        assert!(loaded.iter().map(described).eq(users.iter().map(described)), "{}", saved.escape_ascii());
        true
    });
}
