//! Compares random writes and queries with a model that looks at every key, and has no index.

use std::collections::BTreeMap;

use datatypes::{Random, System, active_expire};

use super::Store;

const SCHEMA: &str = "PREFIX 1 k SCHEMA a TEXT NOSTEM b TEXT NOSTEM tag TAG INDEXMISSING n NUMERIC \
                      v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
const KEYS: u64 = 150;
const WORDS: [&str; 7] = ["ab", "abc", "abd", "bc", "cab", "dd", "ddab"];

/// The value and the expiry time of each field.
type Hash = BTreeMap<&'static str, (String, Option<u64>)>;
/// The fields of a key that have not expired.
type Live = BTreeMap<&'static str, String>;
type OnWords = Box<dyn Fn(&[&str]) -> bool>;
type Condition = Box<dyn Fn(&Live) -> bool>;

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

/// Returns a tag. Some are so long, or have such bytes, that their postings are ambiguous.
fn tag(random: &mut Random) -> String {
    match random.below(8) {
        0 => format!("{}{}", "x".repeat(300), random.below(2)),
        1 => pick(random, &["ab\0c", "ab\x01c"]).to_owned(),
        _ => pick(random, &WORDS).to_owned(),
    }
}

fn hash(random: &mut Random, now_ms: u64) -> Hash {
    let mut text = || Vec::from_iter((0..=random.below(4)).map(|_| pick(random, &WORDS))).join(" ");
    let texts = [text(), text()];
    let [a, b] = texts;
    let tags = format!("{},{}", tag(random), tag(random));
    let number =
        if random.below(12) == 0 { "bad".to_owned() } else { (random.below(20) as i64 - 10).to_string() };
    let vector = char::from(b'a' + random.below(26) as u8).to_string();
    let mut hash = Hash::from([("other", (String::new(), None))]);
    for (name, value) in [("a", a), ("b", b), ("tag", tags), ("n", number), ("v", vector)] {
        let expiry_ms = (random.below(6) == 0).then(|| now_ms + 2 + random.below(200));
        hash.extend((random.below(5) > 0).then_some((name, (value, expiry_ms))));
    }
    hash
}

fn words<'a>(key: &'a Live, field: &str) -> Vec<&'a str> {
    key.get(field).map_or(Vec::new(), |text| text.split([' ', ',']).collect())
}

/// Returns a random clause without operators, as a text and as a function.
fn leaf(random: &mut Random) -> (String, Condition) {
    let (word, other) = (pick(random, &WORDS), pick(random, &WORDS));
    let (prefix, fields) = pick(random, &[("", &["a", "b"][..]), ("@a:", &["a"]), ("@b:", &["b"])]);
    let in_text = move |matches: OnWords| -> Condition {
        Box::new(move |key| fields.iter().any(|field| matches(&words(key, field))))
    };
    match random.below(10) {
        0 => (format!("{prefix}{word}"), in_text(Box::new(move |words| words.contains(&word)))),
        1 => (
            format!("{prefix}{word}*"),
            in_text(Box::new(move |words| words.iter().any(|it| it.starts_with(word)))),
        ),
        2 => (
            format!("{prefix}*{word}"),
            in_text(Box::new(move |words| words.iter().any(|it| it.ends_with(word)))),
        ),
        3 => {
            let is_near = move |words: &[&str]| words.iter().any(|it| strsim::levenshtein(it, word) <= 1);
            (format!("{prefix}%{word}%"), in_text(Box::new(is_near)))
        }
        4 => {
            let has_phrase = move |words: &[&str]| words.windows(2).any(|pair| pair == [word, other]);
            (format!("{prefix}\"{word} {other}\""), in_text(Box::new(has_phrase)))
        }
        5 => {
            let tag = tag(random);
            (
                format!("@tag:{{{tag}|{word}}}"),
                Box::new(move |key| words(key, "tag").iter().any(|it| *it == tag || *it == word)),
            )
        }
        6 => {
            let end = pick(random, &["x1", "\0c", "c"]);
            (
                format!("@tag:{{*{end}}}"),
                Box::new(move |key| words(key, "tag").iter().any(|it| it.ends_with(end))),
            )
        }
        7 => ("ismissing(@tag)".to_owned(), Box::new(|key| !key.contains_key("tag"))),
        8 => ("@v:[VECTOR_RANGE 16 $q]".to_owned(), Box::new(|key| distance(key).is_some_and(|it| it <= 16))),
        _ => {
            let min = random.below(20) as i64 - 10;
            let range = min + 1..=min + random.below(12) as i64;
            (
                format!("@n:[({min} {}]", range.end()),
                Box::new(move |key| number(key).is_some_and(|n| range.contains(&n))),
            )
        }
    }
}

fn condition(random: &mut Random, depth: u32) -> (String, Condition) {
    let kind = if depth == 0 { 0 } else { random.below(6) };
    if kind == 0 {
        return leaf(random);
    }
    let (first, second) = (condition(random, depth - 1), condition(random, depth - 1));
    match kind {
        1 | 2 => {
            (format!("({}) ({})", first.0, second.0), Box::new(move |key| first.1(key) && second.1(key)))
        }
        3 => (format!("({}) | ({})", first.0, second.0), Box::new(move |key| first.1(key) || second.1(key))),
        4 => (format!("-({})", first.0), Box::new(move |key| !first.1(key))),
        _ => (format!("({}) ~({})", first.0, second.0), first.1),
    }
}

fn number(key: &Live) -> Option<i64> {
    key.get("n")?.parse().ok()
}

/// Returns the distance from the vector `m`.
fn distance(key: &Live) -> Option<i64> {
    Some((i64::from(key.get("v")?.as_bytes()[0]) - i64::from(b'm')).pow(2))
}

/// Returns the total of a reply, and the numbers that its rows have.
fn numbers_in(reply: &str) -> (usize, Vec<i64>) {
    let mut words = reply.trim_matches(['[', ']']).split(' ');
    let total = words.next().unwrap().parse().expect(reply);
    (total, words.filter_map(|word| word.split_once('=')?.1.trim_end_matches('}').parse().ok()).collect())
}

fn compare(store: &mut Store, model: &BTreeMap<String, (Hash, Option<u64>)>, random: &mut Random) {
    let is_live = |expiry_ms: &Option<u64>| expiry_ms.is_none_or(|ms| ms > store.now_ms);
    let (query, meets) = condition(random, 3);
    let keys = model.iter().filter(|(_, (_, expiry_ms))| is_live(expiry_ms)).map(|(key, (hash, _))| {
        (
            key,
            Live::from_iter(
                hash.iter().filter(|(_, (_, ms))| is_live(ms)).map(|(name, (it, _))| (*name, it.clone())),
            ),
        )
    });
    let matches =
        Vec::from_iter(keys.filter(|(_, key)| key.get("n").is_none_or(|n| n != "bad") && meets(key)));
    let names = Vec::from_iter(matches.iter().map(|(name, _)| name.as_str()));
    let options = "DIALECT 2 PARAMS 2 q m";
    store.find(&format!("{options} LIMIT 0 {KEYS}"), &format!("{query} ==> {}", names.join(" ")));

    let least = |of: fn(&Live) -> Option<i64>| {
        let mut numbers = Vec::from_iter(matches.iter().filter_map(|(_, key)| of(key)));
        numbers.sort_unstable();
        numbers.truncate(5);
        numbers
    };
    let sorted = store.run(&format!("SEARCH idx `{query}` {options} SORTBY n LIMIT 0 5 RETURN 1 n"));
    assert_eq!(numbers_in(&sorted), (matches.len(), least(number)), "{query}");
    let nearest =
        store.run(&format!("SEARCH idx `({query})=>[KNN 5 @v $q AS d]` {options} SORTBY d RETURN 1 d"));
    assert_eq!(numbers_in(&nearest), (least(distance).len(), least(distance)), "{query}");
}

#[test]
fn random_queries_find_what_a_model_finds() {
    for seed in 0..test_kit::rounds(1, 8, 200) {
        let (mut store, mut random) = (Store::with(SCHEMA), Random::new(seed));
        let mut model = BTreeMap::new();
        for step in 0..600 {
            let key = format!("k{}", random.below(KEYS));
            if random.below(8) == 0 {
                model.remove(&key);
                store.delete(&key);
            } else {
                let hash = hash(&mut random, store.now_ms);
                let expiry_ms = (random.below(5) == 0).then(|| store.now_ms + 2 + random.below(200));
                let fields = hash.iter().map(|(name, (value, ms))| (name.as_bytes(), value.as_bytes(), *ms));
                store.put_hash(&key, &Vec::from_iter(fields), expiry_ms);
                model.insert(key, (hash, expiry_ms));
            }
            if step % 150 == 0 {
                active_expire(&mut store.kv, store.now_ms, usize::MAX).unwrap();
                model.keys().for_each(|key| store.refresh(key));
            }
            if step % 10 == 0 {
                compare(&mut store, &model, &mut random);
            }
        }
        let records = |store: &Store| {
            Vec::from_iter(
                store
                    .kv
                    .pairs()
                    .filter(|(key, _)| key.starts_with(&System::Index.prefix()))
                    .map(|(key, value)| key.len() + value.len()),
            )
        };
        let totals = store.index().totals(&mut store.kv).unwrap();
        let counted = totals.posting_bytes + totals.document_bytes + totals.vector_bytes;
        assert_eq!(records(&store)[1..].iter().sum::<usize>(), counted as usize, "seed {seed}");

        model.keys().for_each(|key| store.delete(key));
        let totals = store.index().totals(&mut store.kv).unwrap();
        assert_eq!(
            (totals.documents, totals.failures, totals.words, totals.postings),
            (0, 0, 0, 0),
            "seed {seed}"
        );
        assert_eq!(records(&store).len(), 1, "only the totals are left");
    }
}
