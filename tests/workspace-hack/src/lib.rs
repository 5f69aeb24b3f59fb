//! A crate without code. Other crates name it as a dev-dependency, so that `cargo test -p CRATE`
//! gives the dependencies the features that `cargo test --workspace` does. See its manifest.
