//! The report of `miraft cluster namespaces add --convert`.

use miraft_tests::{hosts::Hosts, miraft};

use super::support::{expect, until_logged};

#[tokio::test]
async fn a_finished_conversion_is_reported_as_in_force() {
    let mut hosts = Hosts::new(1);
    hosts.start(1);
    until_logged(&hosts, 1, "ready: redis-cli").await;
    expect(&mut hosts.client(1).await, &[("HSET users a 1", "1")]).await;
    let said =
        miraft(["cluster", "namespaces", "add", "users", "--convert", "--meta", &hosts.meta(1)]).unwrap();
    assert!(said.contains("in force") && !said.contains("blocked"), "{said}");
}
