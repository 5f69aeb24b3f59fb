//! Shared setup of the Lua targets: a resource-limited interpreter and a stub server.

use ochre_resp::{Output, Protocol, Reply};
use ochre_script::api::Constants;
use ochre_script::vm::{Callee, Done, Entry, Propagation};
use ochre_script::{Host, Limits, Tick, Vm};

/// A stub server that supports no commands.
pub(crate) struct Nobody;

impl Host for Nobody {
    fn call(&mut self, _: &[&[u8]], protocol: Protocol, out: &mut Output) {
        out.reply(protocol).error("ERR Unknown Redis command called from script");
    }

    fn tick(&mut self) -> Tick {
        Tick::Continue
    }

    fn log(&mut self, _: u8, _: &str) {}

    fn allows(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }

    fn set_propagation(&mut self, _: Propagation) -> bool {
        true
    }

    fn cpu_seconds(&self) -> f64 {
        0.0
    }
}

/// Creates an interpreter with low memory and instruction limits.
pub(crate) fn vm() -> Vm<Nobody> {
    let constants = Constants {
        version: "7.2.0",
        server_name: "ochre",
        server_version: "0.0.0",
        compat: ochre_base::compat::Compat::Redis72,
    };
    let mut vm = Vm::new(&constants, std::sync::Arc::default()).expect("an interpreter");
    vm.set_limits(Limits { memory: 32 << 20, instructions: 2_000_000 });
    vm
}

/// Runs a script and returns its reply or error.
pub(crate) fn run(vm: &mut Vm<Nobody>, code: &[u8], args: &[&[u8]]) -> Result<Vec<u8>, Vec<u8>> {
    let function = vm.compile(code)?;
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Protocol::Resp3);
    let callee = Callee { entry: Entry::Script, name: b"f" };
    let (host, done) = vm.run(Nobody, &function, callee, &[], args, &mut reply);
    assert!(host.is_some(), "the host comes back");
    match done {
        Done::Replied => Ok(out),
        Done::Failed { text, .. } => Err(text.to_vec()),
    }
}
