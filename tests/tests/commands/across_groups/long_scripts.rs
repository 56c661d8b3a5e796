//! Tests that a pipeline waits for a few of the long scripts beside it, and not for one with each of its commands.

use std::cell::Cell;

use futures::future::join_all;
use miraft_tests::{
    chain,
    cluster::TestCluster,
    resp::{Value, encode},
    wait,
};

use super::{TIMEOUT, start};

const LENGTH: usize = 600;
/// The most scripts that may end during one round of pipelines. Piece by piece, it would be hundreds.
const SCRIPTS_MAX: usize = 100;
const PIPELINES: usize = 4;

/// Sends pipelines of writes and of reads, while two clients keep running a script.
async fn pipe_beside(cluster: &TestCluster, script: Vec<u8>) {
    let ended = Cell::new(0);
    let scripts = async || {
        let mut client = cluster.connect().await;
        loop {
            let reply = client.pipeline(std::slice::from_ref(&script)).await.unwrap();
            assert_eq!(reply[0].first_error(), None);
            ended.set(ended.get() + 1);
        }
    };
    let pipe = async |number: usize| {
        let mut client = cluster.connect().await;
        for round in 1..=2 {
            for (name, expected) in [("INCR", Value::Int(round)), ("STRLEN", Value::Int(1))] {
                let commands =
                    Vec::from_iter((0..LENGTH).map(|at| encode([name, &format!("{number}:{at}")])));
                let before = ended.get();
                assert_eq!(client.pipeline(&commands).await.unwrap(), vec![expected; LENGTH]);
                let waited = ended.get() - before;
                assert!(waited <= SCRIPTS_MAX, "{name} has waited for {waited} scripts");
            }
        }
    };
    let pipelines = async {
        wait::until_true("the scripts run", TIMEOUT, async || ended.get() >= 2).await;
        join_all((0..PIPELINES).map(pipe)).await;
    };
    tokio::select! {
        () = scripts() => {}
        () = scripts() => {}
        () = pipelines => {}
    }
}

#[tokio::test]
async fn pipelines_do_not_starve_beside_scripts_that_borrow_whole_groups() {
    pipe_beside(&start().await, chain::command()).await;
}

#[tokio::test]
async fn pipelines_do_not_starve_beside_long_scripts_of_one_group() {
    let busy = "local begun = os.clock() while os.clock() < begun + 0.05 do end";
    pipe_beside(&start().await, encode(["EVAL", busy, "1", "a"])).await;
}
