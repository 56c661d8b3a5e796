//! The Rust example of `docs/connect.md`. The page must contain everything after this comment.

use std::time::Duration;

use redis::{
    AsyncCommands as _, AsyncConnectionConfig, RedisResult,
    aio::MultiplexedConnection,
    sentinel::{SentinelClient, SentinelServerType::Master},
};

pub async fn connect(sentinels: Vec<String>) -> RedisResult<MultiplexedConnection> {
    let mut client = SentinelClient::build(sentinels, "mymaster".to_owned(), None, Master)?;
    let config = AsyncConnectionConfig::new().set_response_timeout(Some(Duration::from_secs(5)));
    for _ in 0..100 {
        match client.get_async_connection_with_config(&config).await {
            Ok(connection) => return Ok(connection),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    client.get_async_connection_with_config(&config).await
}

pub async fn greet(sentinels: Vec<String>) -> RedisResult<String> {
    let mut connection = connect(sentinels).await?;
    let () = connection.set("greeting", "hello").await?;
    connection.get("greeting").await
}
