//! Tests the clusters, users and commands that a standby refuses.

use miraft_tests::{
    hosts::Hosts,
    resp::{play, run},
    wait,
};

use super::{Region, TIMEOUT, assert_refused, command, json, said};
use crate::servers::support::{ask, expect, until_doctor_says};

#[tokio::test]
async fn an_unfit_cluster_is_refused_and_nothing_changes() {
    let several = Region::start_with(Hosts::new(1), 1, vec![("MIRAFT_META_GROUPS", "3".to_owned())]);
    let (east, west, several) = tokio::join!(Region::start(1), Region::start(1), several);
    let mut without_spool = Hosts::new(1);
    without_spool.form().await;
    without_spool.client(1).await;
    let follow = |origin: &Region| format!("follow {}", origin.url());
    assert_refused(
        west.standby(&follow(&several)).await,
        "a cluster with 3 groups can neither have a standby",
    );
    assert_refused(
        several.standby(&follow(&east)).await,
        "a cluster with 3 groups can neither have a standby",
    );
    assert_refused(west.standby(&follow(&west)).await, "is this cluster");
    assert_refused(west.standby("follow east:6379").await, "redis://host:port");
    assert_refused(
        west.standby(&format!("follow redis://{}:1", east.hosts.address(1))).await,
        "cannot connect",
    );
    let unspooled = format!("standby {} --to {}", follow(&east), without_spool.plain(1));
    assert_refused(said(command(&unspooled)).await, "`spool_dir`");
    let of_unspooled = format!("follow redis://{}", without_spool.plain(1));
    assert_refused(west.standby(&of_unspooled).await, "set `spool_dir`");
    for step in ["switch", "promote --yes", "status"] {
        assert_refused(west.standby(step).await, "is no standby");
    }

    let mut at_west = west.hosts.client(1).await;
    for (make, undo, loss) in [
        ("SET own 1", "DEL own", "its 1 keys"),
        ("FT.CREATE own SCHEMA n NUMERIC", "FT.DROPINDEX own", "its search indexes"),
        ("ACL SETUSER own", "ACL DELUSER own", "such as own"),
    ] {
        run(&mut at_west, make).await;
        assert_refused(west.standby(&follow(&east)).await, loss);
        assert_refused(west.standby(&(follow(&east) + " --replace")).await, "--yes");
        assert!(["1", "OK"].contains(&&*run(&mut at_west, undo).await));
    }
    play(&mut east.hosts.client(1).await, "ACL USERS => [default]").await;
}

#[tokio::test]
async fn a_standby_is_steered_only_by_administrators_and_not_cut_off_unasked() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.acl");
    std::fs::write(&file, "user weak on nopass ~* &* +@all -acl\n").unwrap();
    let variables = vec![("MIRAFT_PROXY_ACLFILE", file.display().to_string())];
    let (east, west) = tokio::join!(Region::start_with(Hosts::new(1), 1, variables), Region::start(1));
    west.follow(&east).await;
    let (mut at_east, mut at_west) = (east.hosts.client(1).await, west.hosts.client(1).await);
    assert_refused(east.standby(&format!("follow {} --replace --yes", west.url())).await, "takes no writes");
    assert_refused(said(command(&format!("import close --yes --to {}", west.at(1)))).await, "miraft standby");
    assert_refused(west.standby("promote --yes --user weak --password any").await, "+acl|setuser");
    expect(
        &mut at_west,
        &[(&format!("REPLICAOF {} 6379", east.hosts.address(1)), "ERR the cluster is a standby")],
    )
    .await;
    expect(&mut east.hosts.client(1).await, &[("AUTH weak any", "OK"), ("MIRAFT.STANDBY x", "NOPERM")]).await;

    until_doctor_says(&west.hosts, 1, &["is the standby of", "clients can only read"]).await;
    assert!(ask(&west.hosts, 1, "cluster reset-password").unwrap_err().contains("reset the password there"));

    // A new file of users keeps the user of the standby.
    play(&mut at_east, "ACL SETUSER miraft-origin-1 => OK\nACL SAVE => OK\nACL LOAD => OK").await;
    assert!(!std::fs::read_to_string(&file).unwrap().contains("miraft-"));
    play(&mut at_east, "ACL DELUSER miraft-origin-1 => 1\nSET after 1 => OK").await;
    west.until_reply(1, "GET after", "1").await;
    let users = at_east.run("ACL USERS").await.unwrap();
    let user = users.items().iter().map(|it| it.text()).find(|it| it.starts_with("miraft-standby-")).unwrap();
    expect(
        &mut at_east,
        &[(&format!("ACL DRYRUN {user} SET a 1"), "User"), (&format!("ACL DELUSER {user}"), "1")],
    )
    .await;
    west.until_problem("refuses the login").await;
    until_doctor_says(
        &west.hosts,
        1,
        &["is the standby of", "refuses the login", "repeat `miraft standby follow"],
    )
    .await;
    ask(&west.hosts, 1, "cluster reset-password --user weak --password new").unwrap();
    west.follow(&east).await;
    assert_eq!(
        (east.copies_sent(), &json(west.standby("status --json").await)["phase"]),
        (1, &"following".into())
    );

    wait::until("meta knows the standby", TIMEOUT, async || {
        match ask(&east.hosts, 1, "cluster grow --groups 2 --dry-run") {
            Ok(said) if said.to_string().contains("(a standby)") => Ok(()),
            said => Err(format!("{said:?}")),
        }
    })
    .await;
    assert!(ask(&east.hosts, 1, "cluster grow --groups 2").unwrap_err().contains("--drop-replicas"));
    assert!(ask(&west.hosts, 1, "cluster grow --groups 2").unwrap_err().contains("is a standby"));
    ask(&east.hosts, 1, "cluster grow --groups 2 --drop-replicas --yes").unwrap();
    west.until_problem("a cluster with 2 groups").await;
    play(&mut at_west, "REPLICAOF NO ONE => OK\nINCR after => 2").await;
}

#[tokio::test]
async fn a_restart_with_an_edited_file_of_users_keeps_the_standby() {
    let hosts = Hosts::new(1);
    let file = hosts.dir().join("users.acl");
    std::fs::write(&file, "user ann on >first ~* +@all\nuser miraft-origin-app on >x\n").unwrap();
    let variables = vec![("MIRAFT_PROXY_ACLFILE", file.display().to_string())];
    let (mut east, west) = tokio::join!(Region::start_with(hosts, 1, variables), Region::start(1));
    play(&mut east.hosts.client(1).await, "ACL USERS => [ann default]").await;
    west.follow(&east).await;
    east.kill_all();
    std::fs::write(&file, "user bob on >second ~* +@all\n").unwrap();
    east.start_all();
    east.until_reply(1, "AUTH bob second", "OK").await;
    east.until_reply(1, "SET after 1", "OK").await;
    west.until_reply(1, "GET after", "1").await;
    west.until_reply(1, "AUTH bob second", "OK").await;
    assert_eq!(east.copies_sent(), 1);
}
