//! Tests `fast` for one user or connection, in a cluster that is strict.

use local_cluster::{Listener, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics, one_server, three_groups},
    resp::{Connection, play},
};

use super::pipe;

/// Writes keys of all groups, with a pipeline and a command that `fast` divides.
async fn write(client: &mut Connection) {
    let round = ["SET a 1", "SET b 1", "SET c 1", "INCR a", "MSET a 5 b 5 c 5", "INCR c"];
    assert_eq!(pipe(client, &round.repeat(4)).await, ["OK", "OK", "OK", "2", "OK", "6"].repeat(4));
}

#[tokio::test]
async fn a_fast_user_or_connection_borrows_no_keys_while_its_neighbour_does() {
    let cluster = TestCluster::start_with(|config| {
        three_groups(one_server(config))
            .option(Role::Proxy, "deadline_ms", 60_000)
            .option(Role::Meta, "gather", false)
            .option(Role::Proxy, "bundle_commands", 0)
    })
    .await;
    let address = &cluster.addresses(Role::Storage, Listener::Http)[0];
    let lent = async || metrics::sum(address, "miraft_storage_group_lent_keys_total").await.unwrap();
    let mut neighbour = cluster.connect().await;
    play(&mut neighbour, "ACL SETUSER cache on >secret ~* +@all => OK").await;
    play(&mut neighbour, "CONFIG SET across-groups-fast-users cache => OK").await;
    let mut by_user = cluster.connect().await;
    play(&mut by_user, "AUTH cache secret => OK").await;
    let mut by_choice = cluster.connect().await;
    play(&mut by_choice, "CLIENT ACROSS-GROUPS FAST => OK").await;

    // The fast clients come first, because a repeated message of a strict one can cause a loan after its reply.
    write(&mut by_user).await;
    write(&mut by_choice).await;
    assert_eq!(lent().await, 0);
    write(&mut neighbour).await;
    assert!(lent().await > 0);
}
