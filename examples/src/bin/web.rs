//! A web service that renders a slow page once for all requests:
//! `cargo run --manifest-path examples/Cargo.toml --bin web`.

use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use ringhold::{Client, Node};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // To share one cache among all processes of the service, set a peer address and add
    // `.join(["10.0.0.1:7381"])`.
    let node = Node::builder("web").start().await?;
    let app = Router::new().route("/{name}", get(page)).with_state(node.client());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    println!("try: curl http://{}/ada", listener.local_addr()?);
    axum::serve(listener, app).await?;
    Ok(())
}

/// Serves a page that takes a second to render. The page is fresh for a minute. After that,
/// requests get the stale page immediately while a new one is rendered.
async fn page(
    State(client): State<Client>,
    Path(name): Path<String>,
) -> Result<Vec<u8>, (StatusCode, String)> {
    let key = format!("page:{name}");
    let make = || async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok::<_, Infallible>(Some(format!("Hello, {name}!\n")))
    };
    let page = client
        .get_or_load(&key, make)
        .ttl(Duration::from_secs(60))
        .stale_for(Duration::from_secs(600));
    match page.await {
        Ok(page) => Ok(page.unwrap_or_default().into()),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}
