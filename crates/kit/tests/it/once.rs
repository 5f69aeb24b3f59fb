//! Work that is done once per id: R8.7.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::future::join_all;
use ochre_kit::Error;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::{MS, connect, soon, start};

#[tokio::test]
async fn concurrent_callers_share_one_result() {
    let (server, kit) = start().await;
    let callers = [kit.once("pay"), connect(&server).await.once("pay")];
    let charges = AtomicU32::new(0);
    let charge = async || {
        sleep(20 * MS).await;
        // The first charge is declined.
        match charges.fetch_add(1, Ordering::SeqCst) {
            0 => Err("declined"),
            receipt => Ok(receipt),
        }
    };
    let calls = callers.iter().cycle().take(8).map(|once| once.run("order 7", charge));
    let mut results = Vec::from_iter(soon(join_all(calls)).await.into_iter().map(Result::unwrap));
    results.sort_unstable();
    assert_eq!(results, [[Ok(1); 7].as_slice(), &[Err("declined")]].concat());
    assert_eq!(callers[0].run("order 8", charge).await.unwrap(), Ok(2));
}

#[tokio::test]
async fn interrupted_work_is_repeated_only_on_request() {
    let (_server, kit) = start().await;
    let once = kit.once("pay");
    let started = Notify::new();
    let hang = async || {
        started.notify_one();
        std::future::pending::<io::Result<u8>>().await
    };
    tokio::select! {
        _ = once.run(7, hang) => panic!("the work has ended"),
        () = started.notified() => {}
    }
    let succeed = async || Ok::<u8, io::Error>(1);
    let error = soon(once.run(7, succeed)).await.unwrap_err();
    assert!(matches!(error, Error::Interrupted { .. }) && error.is_outcome_unknown(), "{error}");
    assert_eq!(once.clone().repeat_interrupted().run(7, succeed).await.unwrap().unwrap(), 1);
    assert_eq!(soon(once.run(7, hang)).await.unwrap().unwrap(), 1);
}

#[tokio::test]
async fn names_and_ids_may_have_colons_and_braces() {
    let (_server, kit) = start().await;
    for (number, (name, id)) in
        [("a:b", "c"), ("a", "b:c"), ("a", "{user:7}:1")].into_iter().enumerate()
    {
        let work = async || Ok::<_, io::Error>(number);
        assert_eq!(kit.once(name).run(id, work).await.unwrap().unwrap(), number);
    }
}
