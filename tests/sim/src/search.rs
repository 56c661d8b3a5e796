//! A simulated client that changes its own hashes, and after each change compares a search on another connection with its model.
//!
//! A write with an unknown outcome may still take effect at any time, so the client then goes on with new keys.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use miraft_tests::resp::{Value, encode};
use tokio::time::sleep;

use super::{
    client::{Client, PAUSE_AFTER_ERROR, POLL, Phase, Shared},
    env::elapsed_ms,
    rng::Rng,
};

const KEYS: usize = 16;
const CREATE: &str = "FT._CREATEIFNX found PREFIX 1 found: SCHEMA owner TAG n NUMERIC";
/// A script that writes more keys than a command indexes itself.
const WRITE_MANY: &str = "for\ti=1,150\tdo\tredis.call('HSET','found:{many}'..i,'owner','many','n',i)end";
/// A query that takes enough work to go to a reader, once the script has run.
const LONG: &str = "-@n:[0]-@n:[1]-@n:[2]-@n:[3]-@n:[4]-@n:[5]-@n:[6]-@n:[7]";

/// The reason why the model no longer describes the keys.
enum Lost {
    Unknown,
    Wrong(String),
}

struct Searcher {
    writer: Client,
    reader: Client,
    /// The tag of this model's keys, which is also a part of their names.
    owner: String,
    numbers: BTreeMap<String, u64>,
}

/// Runs the client until the phase with load has ended.
pub async fn run(id: u32, shared: Rc<Shared>) -> turmoil::Result {
    let mut rng = Rng::new(shared.seed, "search");
    while shared.phase.get() < Phase::Storm {
        sleep(POLL).await;
    }
    while shared.phase.get().has_load() {
        let [writer, reader] = [id, id + 1].map(|id| Client::new(id, shared.clone()));
        let mut searcher =
            Searcher { writer, reader, owner: format!("at{}", elapsed_ms()), numbers: BTreeMap::new() };
        match searcher.exercise(&shared, &mut rng).await {
            Ok(()) | Err(Lost::Unknown) => sleep(PAUSE_AFTER_ERROR).await,
            Err(Lost::Wrong(what)) => return Err(format!("a search differs from its model: {what}").into()),
        }
    }
    Ok(())
}

impl Searcher {
    async fn exercise(&mut self, shared: &Shared, rng: &mut Rng) -> Result<(), Lost> {
        self.write(CREATE).await?;
        while shared.phase.get().has_load() {
            self.change(rng).await?;
            self.check(shared, rng.one_in(8)).await?;
            sleep(Duration::from_millis(rng.range(0, 40))).await;
        }
        Ok(())
    }

    /// Sends commands that are divided by semicolons.
    async fn write(&mut self, line: &str) -> Result<(), Lost> {
        let commands = Vec::from_iter(line.split("; ").map(|command| encode(command.split(' '))));
        let replies = self.writer.pipeline(&commands).await.or(Err(Lost::Unknown))?;
        replies.iter().find_map(Value::first_error).map_or(Ok(()), |_| Err(Lost::Unknown))
    }

    async fn change(&mut self, rng: &mut Rng) -> Result<(), Lost> {
        let (owner, number) = (self.owner.clone(), rng.range(10, 1000));
        let [a, b, c] = [0; 3].map(|_| format!("found:{owner}:{}", rng.below(KEYS)));
        let set = |key: &str| format!("HSET {key} owner {owner} n {number}");
        let written = match rng.below(40) {
            0 => return self.write(&format!("EVAL {WRITE_MANY} 1 found:{{many}}")).await,
            1..3 => {
                self.numbers.remove(&a);
                return self.write(&format!("DEL {a}")).await;
            }
            3..6 if self.numbers.contains_key(&a) => {
                let renamed = self.numbers.remove(&a);
                self.numbers.extend(renamed.map(|number| (b.clone(), number)));
                return self.write(&format!("RENAME {a} {b}")).await;
            }
            6..14 => {
                // The hash is then stored in parts.
                let padding = Vec::from_iter((0..200).map(|at| format!("f{at} {at}")));
                self.write(&format!("{} {}", set(&a), padding.join(" "))).await?;
                vec![a]
            }
            14..24 => {
                self.write(&format!("MULTI; {}; {}; {}; EXEC", set(&a), set(&b), set(&c))).await?;
                vec![a, b, c]
            }
            _ => {
                self.write(&set(&a)).await?;
                vec![a]
            }
        };
        self.numbers.extend(written.into_iter().map(|key| (key, number)));
        Ok(())
    }

    /// Repeats a search until it is answered, and compares the indexed number of each key.
    async fn check(&mut self, shared: &Shared, is_long: bool) -> Result<(), Lost> {
        let query = format!(
            "@owner:{{{}{}}}{}",
            self.owner,
            if is_long { "|many" } else { "" },
            if is_long { LONG.repeat(3) } else { String::new() }
        );
        let words =
            ["FT.SEARCH", "found", &query, "NOCONTENT", "WITHSORTKEYS", "SORTBY", "n", "LIMIT", "0", "999"];
        let reply = loop {
            match self.reader.call(&words).await {
                Ok(Value::Error(text)) if text.starts_with("ERR storage") || text.starts_with("Unknown") => {
                    return Err(Lost::Wrong(text));
                }
                Ok(reply) if reply.error().is_none() => break reply,
                _ if shared.phase.get().has_load() => sleep(PAUSE_AFTER_ERROR).await,
                _ => return Ok(()),
            }
        };
        let rows = reply.items()[1..].chunks(2).map(|row| (row[0].text(), row[1].text()));
        let mut found = Vec::from_iter(rows.filter(|(key, _)| key.contains(&self.owner)));
        found.sort();
        let expected =
            Vec::from_iter(self.numbers.iter().map(|(key, number)| (key.clone(), format!("#{number}"))));
        if found == expected { Ok(()) } else { Err(Lost::Wrong(format!("{found:?}, not {expected:?}"))) }
    }
}
