//! Tests that a trail stays within its bound, outlasts a crash, and reaches other trails whole.

use tempfile::TempDir;

use super::*;
use crate::{Query, Via};

const CLASS_BYTES: u64 = 64 << 10;

fn open(dir: &TempDir, run: u64) -> Trail {
    Trail::open(dir.path().join("audit"), CLASS_BYTES, run).unwrap()
}

fn acts(class: Class, times_ms: std::ops::Range<u64>) -> Vec<Record> {
    times_ms.map(|time_ms| Record::new(time_ms, class, Via::Resp, format!("act{time_ms}"))).collect()
}

fn actions(trail: &Trail, query: &Query) -> Vec<String> {
    let lines = trail.segments().search(query).unwrap().lines;
    lines.iter().map(|line| Record::parse(line).unwrap().action).collect()
}

fn all_of(class: Class) -> Query {
    Query { classes: vec![class.name().to_owned()], limit: 100_000, ..Query::default() }
}

fn catch_up(trail: &mut Trail, other: &Trail) {
    while let records @ [_, ..] = &other.segments().read(trail.positions()).unwrap()[..] {
        trail.copy(records.to_vec(), Gaps::Accepted, 1 << 20).unwrap();
    }
}

#[test]
fn a_flood_stays_within_its_class_and_says_what_it_has_displaced() {
    let dir = TempDir::new().unwrap();
    let mut trail = open(&dir, 1);
    trail.append(acts(Class::Admin, 0..2), 2).unwrap();
    for start in (0..5000).step_by(500) {
        trail.append(acts(Class::FailedLogin, start..start + 500), start + 499).unwrap();
    }
    let files = fs::read_dir(dir.path().join("audit")).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < CLASS_BYTES * 9 / 8, "{bytes}");
    let trail = open(&dir, 2);
    assert_eq!(actions(&trail, &all_of(Class::Admin)), ["act0", "act1"]);
    let query = Query { text: "ACT".to_owned(), limit: 2, ..Query::default() };
    assert_eq!(actions(&trail, &query), ["act4998", "act4999"]);
    let [dropped] = &trail.segments().search(&query).unwrap().dropped[..] else {
        panic!("one class has dropped")
    };
    assert!(dropped.contains("failed-login") && dropped.contains("were deleted"), "{dropped}");
}

#[test]
fn a_torn_line_costs_no_other_record() {
    let dir = TempDir::new().unwrap();
    open(&dir, 1).append(acts(Class::Admin, 0..1), 0).unwrap();
    let path = dir.path().join("audit/admin.000001.jsonl");
    OpenOptions::new().append(true).open(&path).unwrap().write_all(b"{\"time\":\"20").unwrap();
    open(&dir, 2).append(acts(Class::Admin, 1..2), 0).unwrap();
    assert_eq!(actions(&open(&dir, 3), &all_of(Class::Admin)), ["act0", "act1"]);
    assert_eq!(fs::read_to_string(path).unwrap().lines().count(), 2);
}

#[test]
fn a_node_that_has_missed_records_gets_each_once() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let (mut first, mut second) = (open(&dirs[0], 1), open(&dirs[1], 2));
    let [early, missed, late] = [0, 1, 2].map(|at| first.append(acts(Class::Admin, at..at + 1), 0).unwrap());
    assert!(second.copy(early.clone(), Gaps::Refused, 0).unwrap());
    assert!(!second.copy(late, Gaps::Refused, 0).unwrap());
    catch_up(&mut second, &first);
    assert!(second.copy([early, missed].concat(), Gaps::Refused, 0).unwrap());
    assert_eq!(second.segments().read(&Positions::new()).unwrap().len(), 3);
    assert_eq!(actions(&second, &all_of(Class::Admin)), ["act0", "act1", "act2"]);
}

#[test]
fn deleted_records_do_not_come_back_after_a_restart() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let (mut first, mut second) = (open(&dirs[0], 1), open(&dirs[1], 2));
    first.append(acts(Class::Admin, 0..5), 0).unwrap();
    catch_up(&mut second, &first);
    second.append(acts(Class::Admin, 10..1000), 1000).unwrap();
    let mut second = open(&dirs[1], 3);
    catch_up(&mut second, &first);
    assert!(!actions(&second, &all_of(Class::Admin)).contains(&"act0".to_owned()));
}
