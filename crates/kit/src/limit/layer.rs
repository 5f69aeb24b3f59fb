//! Rate-limiting middleware for `tower` HTTP services, such as axum and hyper.

use std::fmt::Display;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderValue, Request, Response, StatusCode};
use tower_layer::Layer;
use tower_service::Service;

use super::{Decision, Limiter};

impl Limiter {
    /// Limits requests by a key derived from each, such as the client's address. Refused ones are
    /// answered with status 429 and the time after which they may succeed.
    ///
    /// If the limiter fails, requests are allowed, so that its outage does not take the service
    /// down.
    pub fn layer<B, K: Display>(
        &self,
        key_of_request: impl Fn(&Request<B>) -> K + Send + Sync + 'static,
    ) -> LimitLayer<B> {
        let key = move |request: &Request<B>| key_of_request(request).to_string();
        LimitLayer { limiter: self.clone(), key: Arc::new(key) }
    }
}

type KeyOf<B> = Arc<dyn Fn(&Request<B>) -> String + Send + Sync>;

/// Puts a [`Limiter`] in front of services; made by [`Limiter::layer`].
/// The type of the request's body is a parameter, so that the key can be made of the whole request.
///
/// # Examples
/// ```
/// use ochre_kit::Quota;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let limiter = kit.limiter("pages", Quota::per_second(100));
///
/// // Each path has its own quota. Pass the layer to axum's `Router::layer`, for example.
/// let layer = limiter.layer(|request: &http::Request<()>| request.uri().path().to_owned());
/// # Ok(()) }
/// ```
pub struct LimitLayer<B> {
    limiter: Limiter,
    key: KeyOf<B>,
}

/// A service behind a [`Limiter`].
///
/// # Examples
/// ```
/// use ochre_kit::Quota;
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// use http::{Request, Response};
/// use tower_layer::Layer;
/// use tower_service::Service;
/// # use std::future::{Ready, ready};
/// # use std::task::{Context, Poll};
/// # #[derive(Clone)]
/// # struct App;
/// # impl Service<Request<()>> for App {
/// #     type Response = Response<()>;
/// #     type Error = std::io::Error;
/// #     type Future = Ready<std::io::Result<Response<()>>>;
/// #     fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
/// #         Poll::Ready(Ok(()))
/// #     }
/// #     fn call(&mut self, _: Request<()>) -> Self::Future {
/// #         ready(Ok(Response::new(())))
/// #     }
/// # }
///
/// let limiter = kit.limiter("api", Quota::per_hour(1));
/// let mut service = limiter.layer(|_: &Request<()>| "all").layer(App);
///
/// for status in [200, 429] {
///     std::future::poll_fn(|context| service.poll_ready(context)).await?;
///     assert_eq!(service.call(Request::new(())).await?.status(), status);
/// }
/// # Ok(()) }
/// ```
pub struct Limit<S, B> {
    inner: S,
    limiter: Limiter,
    key: KeyOf<B>,
}

impl<B> Clone for LimitLayer<B> {
    fn clone(&self) -> Self {
        LimitLayer { limiter: self.limiter.clone(), key: self.key.clone() }
    }
}

impl<S: Clone, B> Clone for Limit<S, B> {
    fn clone(&self) -> Self {
        Limit { inner: self.inner.clone(), limiter: self.limiter.clone(), key: self.key.clone() }
    }
}

impl<B> std::fmt::Debug for LimitLayer<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LimitLayer").field("limiter", &self.limiter).finish_non_exhaustive()
    }
}

impl<S, B> std::fmt::Debug for Limit<S, B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Limit").field("limiter", &self.limiter).finish_non_exhaustive()
    }
}

impl<S, B> Layer<S> for LimitLayer<B> {
    type Service = Limit<S, B>;

    fn layer(&self, inner: S) -> Limit<S, B> {
        Limit { inner, limiter: self.limiter.clone(), key: self.key.clone() }
    }
}

impl<S, B, R> Service<Request<B>> for Limit<S, B>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    B: Send + 'static,
    R: Default,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<R>, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let key = (self.key)(&request);
        let limiter = self.limiter.clone();
        // The service that was ready takes the request; its clone has to become ready first.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        Box::pin(async move {
            match limiter.take(key).await {
                Ok(decision) if !decision.allowed => return Ok(refusal(&decision)),
                Ok(_) => {}
                // A quota of zero allows nothing, and there is no time after which to retry.
                Err(crate::Error::Misuse(_)) => {
                    let mut response = Response::new(R::default());
                    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
                    return Ok(response);
                }
                Err(error) => tracing::warn!(%error, "rate limiter failed; allowing the request"),
            }
            inner.call(request).await
        })
    }
}

fn refusal<R: Default>(decision: &Decision) -> Response<R> {
    let mut response = Response::new(R::default());
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    // Headers carry whole seconds: rounded up, so that the next attempt is not too early.
    let seconds = |time: Duration| HeaderValue::from(time.as_millis().div_ceil(1000) as u64);
    let headers = response.headers_mut();
    headers.insert("retry-after", seconds(decision.retry_after));
    headers.insert("x-ratelimit-limit", HeaderValue::from(decision.limit));
    headers.insert("x-ratelimit-remaining", HeaderValue::from(decision.remaining));
    headers.insert("x-ratelimit-reset", seconds(decision.reset_after));
    response
}
