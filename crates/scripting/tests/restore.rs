//! Tests FUNCTION DUMP and RESTORE between this engine and a real redis-server, in both directions.

use command_kit::server::Server;
use command_kit::text::show;
use resp::Reply;

use crate::memory::MemoryServer;

const CODE: &str = "#!lua name=lib\nredis.register_function{function_name = 'f', callback = function(keys, args) \
                    return 'some text that is long enough, long enough, long enough to be compressed' end, \
                    description = 'told', flags = {'no-writes'}}";
const OTHER: &str = "#!lua name=other\nredis.register_function('g', function() return 1 end)";

fn dump(reply: &Reply) -> Vec<u8> {
    let Reply::Bulk(payload) = reply else { panic!("FUNCTION DUMP answers a payload, not {reply:?}") };
    payload.to_vec()
}

#[test]
#[ignore = "full: needs a real Redis"]
fn dumps_are_compatible_with_redis_in_both_directions() {
    let Some(mut server) = Server::start() else { return };
    let mut local = MemoryServer::default();
    server.run(&[b"FUNCTION", b"LOAD", CODE.as_bytes()]);
    let theirs = dump(&server.run(&[b"FUNCTION", b"DUMP"]));
    assert_eq!(show(&local.run(&[b"FUNCTION", b"RESTORE", &theirs])), "+OK");
    let list: [&[u8]; 3] = [b"FUNCTION", b"LIST", b"WITHCODE"];
    assert_eq!(show(&local.run(&list)), show(&server.run(&list)));
    assert_eq!(show(&local.run(&[b"FCALL_RO", b"f", b"0"])), show(&server.run(&[b"FCALL_RO", b"f", b"0"])));
    local.run(&[b"FUNCTION", b"LOAD", OTHER.as_bytes()]);
    let ours = dump(&local.run(&[b"FUNCTION", b"DUMP"]));
    let flush: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", &ours, b"FLUSH"];
    assert_eq!(show(&server.run(&flush)), "+OK");
    assert_eq!(show(&server.run(&[b"FCALL", b"g", b"0"])), ":1");
    assert_eq!(show(&server.run(&[b"FCALL", b"f", b"0"])), show(&local.run(&[b"FCALL", b"f", b"0"])));
}

/// Checks that the engine recompiles a library that another node has loaded or replaced.
#[test]
fn libraries_that_were_loaded_elsewhere_are_called() {
    let mut elsewhere = MemoryServer::default();
    elsewhere.run(&[b"FUNCTION", b"LOAD", OTHER.as_bytes()]);
    let mut local = MemoryServer { libraries: elsewhere.libraries.clone(), ..MemoryServer::default() };
    assert_eq!(show(&local.run(&[b"FCALL", b"g", b"0"])), ":1");
    let newer = OTHER.replace("return 1", "return 2");
    elsewhere.run(&[b"FUNCTION", b"LOAD", b"REPLACE", newer.as_bytes()]);
    local.libraries = elsewhere.libraries.clone();
    assert_eq!(show(&local.run(&[b"FCALL", b"g", b"0"])), ":2");
    local.libraries = Default::default();
    assert_eq!(show(&local.run(&[b"FCALL", b"g", b"0"])), "-ERR Function not found");
}
