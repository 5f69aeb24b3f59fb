//! A limiter in front of an axum service: two requests in ten seconds for each client.
//!
//! The third request is answered with 429 and `retry-after`, and never reaches the handler.

use axum::Router;
use axum::extract::Request;
use axum::routing::get;
use ochre_kit::{BoxError, Kit, Quota};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let kit = Kit::embedded().await?;
    let limiter = kit.limiter("api", Quota::new(2, std::time::Duration::from_secs(10)));

    let client = |request: &Request| match request.headers().get("x-api-key") {
        Some(key) => String::from_utf8_lossy(key.as_bytes()).into_owned(),
        None => "anonymous".to_owned(),
    };
    let app = Router::new().route("/", get(async || "hello\n")).layer(limiter.layer(client));

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move { axum::serve(listener, app).await });

    for (key, request) in [("ann", 1), ("ann", 2), ("ann", 3), ("bob", 1)] {
        let mut stream = TcpStream::connect(address).await?;
        let text =
            format!("GET / HTTP/1.1\r\nhost: x\r\nx-api-key: {key}\r\nconnection: close\r\n\r\n");
        stream.write_all(text.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        println!("{key}, request {request}: {}", answer.lines().next().unwrap_or_default());
    }
    Ok(())
}
