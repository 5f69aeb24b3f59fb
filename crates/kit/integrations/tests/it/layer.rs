//! The limiter as a layer of axum.

use axum::http;
use ochre_kit::Quota;
use tower_service::Service;

use crate::start;

#[tokio::test]
async fn a_quota_of_zero_lets_no_request_through() {
    let (_server, kit) = start().await;
    let limiter = kit.limiter("closed", Quota::per_minute(0));
    let layer = limiter.layer(|_: &axum::extract::Request| 1u32);
    let mut service = tower_layer::Layer::layer(&layer, axum::Router::<()>::new());
    let response = service.call(http::Request::new(axum::body::Body::empty())).await.unwrap();
    assert_eq!(response.status(), http::StatusCode::TOO_MANY_REQUESTS);
}
