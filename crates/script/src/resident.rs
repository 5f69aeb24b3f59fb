//! The one interpreter of the libraries that may change their own variables.
//!
//! An interpreter cannot move between threads, so this one has a thread of its own. That thread runs only
//! Lua code. The caller keeps the locks and the [`Host`], waits, and does all that the function asks of the
//! server. So each call of a function, and each of its commands, costs two switches between threads.
//!
//! Only one of the two threads works at a time. Each frees the buffers that it has filled, because the
//! memory of a command is measured by thread.
//!
//! The variables last until their library is replaced. They are also reset if `compat` changes, or if they
//! fill the interpreter's memory limit.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ochre_base::ledger::{Held, holder};
use ochre_base::token::{self, Budget, Phase};
use ochre_os::channel::{Receiver, RecvTimeoutError, Sender, channel};
use ochre_os::sync::Mutex;
use ochre_resp::{Output, Protocol, Reply};

use crate::api::Constants;
use crate::shebang;
use crate::state::State;
use crate::store::{FunctionFacts, Library};
use crate::vm::{Callee, Done, Entry, Function, Host, Limits, Propagation, Tick, Vm};

/// The time after which a waiting caller asks its host whether the function may go on.
const TICK: Duration = Duration::from_millis(1);
/// The largest buffer for the replies of commands that is kept between two calls, in bytes.
const KEPT_BYTES: usize = 16 << 10;

const GONE: &str = "ERR The interpreter of the library has ended";

/// One call of a function.
#[derive(Debug)]
pub struct Job {
    /// The library that has the function.
    pub library: Arc<Library>,
    /// The function.
    pub function: Arc<FunctionFacts>,
    /// The declared keys.
    pub keys: Vec<Vec<u8>>,
    /// The other arguments.
    pub args: Vec<Vec<u8>>,
    /// The server's identity as scripts see it.
    pub constants: Constants,
    /// The limits of this run.
    pub limits: Limits,
}

/// A [`Job`], with the circumstances of its caller.
#[derive(Debug)]
struct Order {
    job: Arc<Job>,
    phase: Phase,
    protocol: Protocol,
    /// See [`Reply::room`].
    room: usize,
}

/// The buffers and the flag that both threads use.
#[derive(Debug, Default)]
struct Desk {
    /// The words of a command. The interpreter's thread fills them.
    words: Mutex<Vec<Vec<u8>>>,
    /// The reply to a command. The caller fills it.
    out: Mutex<Output>,
    /// The function's reply. The interpreter's thread fills it.
    result: Mutex<Vec<u8>>,
    /// The error with which the host has stopped the function.
    stop: Mutex<Option<&'static str>>,
}

/// A question of the interpreter's thread. Most are the methods of [`Host`].
#[derive(Debug)]
enum Request {
    Call { protocol: Protocol, was_denied: bool },
    Allows,
    Log(u8, String),
    SetPropagation(Propagation),
    CpuSeconds,
    End { done: Done, was_denied: bool, used_bytes: usize },
}

/// The caller's answer. Each request reads the fields that concern it.
#[derive(Debug, Default)]
struct Answer {
    /// The caller's phase after a command.
    phase: Option<Phase>,
    verdict: Option<bool>,
    seconds: f64,
}

/// The caller's handle to the interpreter. Dropping it ends the thread.
#[derive(Debug)]
pub struct Resident {
    orders: Sender<Order>,
    requests: Receiver<Request>,
    answers: Sender<Answer>,
    desk: Arc<Desk>,
    used_bytes: usize,
}

impl Resident {
    /// Starts the thread. `state` is that of the server.
    pub fn start(state: Arc<State>) -> std::io::Result<Self> {
        let (orders, incoming) = channel();
        let (outgoing, requests) = channel();
        let (answers, answered) = channel();
        let desk = Arc::<Desk>::default();
        let proxy = Proxy { requests: outgoing, answers: answered, desk: Arc::clone(&desk) };
        ochre_os::thread::spawn("functions", move || serve(&state, &incoming, proxy))?;
        Ok(Self { orders, requests, answers, desk, used_bytes: 0 })
    }

    /// Bytes that the interpreter used after the last call.
    pub fn used_memory(&self) -> usize {
        self.used_bytes
    }

    /// Runs a function, and writes its reply on success.
    pub fn run(&mut self, host: &mut impl Host, job: Job, reply: &mut Reply<'_>) -> Done {
        // A second run would find the variables changed, so nothing may preempt this one.
        token::advance(Phase::Running);
        *self.desk.stop.lock() = None;

        let job = Arc::new(job);
        let order = Order {
            job: Arc::clone(&job),
            phase: token::phase(),
            protocol: reply.protocol(),
            room: reply.room(),
        };
        let done = self.orders.send(order).ok().and_then(|()| self.attend(host, reply));

        let mut out = self.desk.out.lock();
        out.clear();
        if out.memory_bytes() > KEPT_BYTES {
            *out = Output::default();
        }
        done.unwrap_or_else(|| failed(GONE.into()))
    }

    /// Answers the requests of one run. Returns `None` if the thread has ended.
    fn attend(&mut self, host: &mut impl Host, reply: &mut Reply<'_>) -> Option<Done> {
        let desk = &self.desk;
        loop {
            if let Tick::Stop(text) = host.tick() {
                desk.stop.lock().get_or_insert(text);
            }
            let request = match self.requests.recv_timeout(TICK) {
                Ok(request) => request,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return None,
            };
            if let Request::Call { was_denied: true, .. } | Request::End { was_denied: true, .. } =
                request
            {
                token::note_denial();
            }

            let mut answer = Answer::default();
            match request {
                Request::Call { protocol, .. } => {
                    let mut out = desk.out.lock();
                    out.clear();
                    host.call(&borrowed(&desk.words.lock()), protocol, &mut out);
                    answer.phase = Some(token::phase());
                }
                Request::Allows => answer.verdict = host.allows(&borrowed(&desk.words.lock())),
                Request::Log(level, text) => host.log(level, &text),
                Request::SetPropagation(targets) => {
                    answer.verdict = Some(host.set_propagation(targets));
                }
                Request::CpuSeconds => answer.seconds = host.cpu_seconds(),
                Request::End { done, used_bytes, .. } => {
                    self.used_bytes = used_bytes;
                    reply.raw(&desk.result.lock());
                    return self.answers.send(answer).ok().map(|()| done);
                }
            }
            self.answers.send(answer).ok()?;
        }
    }
}

fn borrowed(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

fn failed(text: Vec<u8>) -> Done {
    Done::Failed { text, counted: false }
}

/// The interpreter's host, which passes each question on to the caller.
struct Proxy {
    requests: Sender<Request>,
    answers: Receiver<Answer>,
    desk: Arc<Desk>,
}

impl Proxy {
    /// Waits for the caller's answer. The function stops if the caller has gone.
    fn ask(&self, request: Request) -> Answer {
        let answer = self.requests.send(request).ok().and_then(|()| self.answers.recv().ok());
        answer.unwrap_or_else(|| {
            *self.desk.stop.lock() = Some(GONE);
            Answer::default()
        })
    }

    fn ask_about(&self, words: &[&[u8]], request: Request) -> Answer {
        *self.desk.words.lock() = words.iter().map(|word| word.to_vec()).collect();
        let answer = self.ask(request);
        *self.desk.words.lock() = Vec::new();
        answer
    }
}

impl Host for Rc<Proxy> {
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Output) {
        let request = Request::Call { protocol, was_denied: token::was_denied() };
        let Some(phase) = self.ask_about(args, request).phase else {
            return out.reply(protocol).error(GONE);
        };
        token::forget_denial();
        token::advance(phase);
        out.buffer().extend(self.desk.out.lock().pending_bytes());
    }

    fn tick(&mut self) -> Tick {
        self.desk.stop.lock().map_or(Tick::Continue, Tick::Stop)
    }

    fn log(&mut self, level: u8, text: &str) {
        self.ask(Request::Log(level, text.to_owned()));
    }

    fn allows(&mut self, args: &[&[u8]]) -> Option<bool> {
        self.ask_about(args, Request::Allows).verdict
    }

    fn set_propagation(&mut self, targets: Propagation) -> bool {
        self.ask(Request::SetPropagation(targets)).verdict == Some(true)
    }

    fn cpu_seconds(&self) -> f64 {
        self.ask(Request::CpuSeconds).seconds
    }
}

/// The interpreter with its loaded functions, by name.
struct Home {
    vm: Vm<Rc<Proxy>>,
    functions: HashMap<String, (Weak<FunctionFacts>, Function)>,
}

impl Home {
    /// Finds the function of a job, and first loads its library if that is new.
    fn function(&mut self, job: &Job) -> Result<Function, Vec<u8>> {
        let name = &job.function.name;
        let known = self.functions.get(name);
        if known.is_none_or(|(facts, _)| facts.as_ptr() != Arc::as_ptr(&job.function)) {
            self.functions.retain(|_, (facts, _)| facts.strong_count() > 0);
            let (_, code) = shebang::library(&job.library.code)?;
            for loaded in self.vm.load_library(code)? {
                if let Some(facts) = job.library.functions.iter().find(|it| it.name == loaded.name)
                {
                    self.functions.insert(loaded.name, (Arc::downgrade(facts), loaded.callback));
                }
            }
        }
        let found = self.functions.get(name).ok_or("ERR Function not found")?;
        Ok(found.1.clone())
    }
}

/// The interpreter's thread.
fn serve(state: &Arc<State>, orders: &Receiver<Order>, proxy: Proxy) {
    let mut proxy = Rc::new(proxy);
    let mut home = None;
    let mut size = Held::<holder::Scripts>::default();

    while let Ok(order) = orders.recv() {
        let limit = Some(order.job.limits.memory).filter(|limit| *limit > 0);
        let _budget = Budget::begin(limit.unwrap_or(usize::MAX));
        token::advance(order.phase);
        let done = run(&mut home, state, &proxy, order).unwrap_or_else(failed);

        if home.take_if(|home| home.vm.is_exhausted()).is_some() {
            proxy.log(3, "The variables of function libraries are close to script-memory-limit: resetting them");
        }
        size.set(home.as_ref().map_or(0, |home| home.vm.used_memory()));
        proxy.ask(Request::End { done, was_denied: token::was_denied(), used_bytes: size.bytes() });
        *proxy.desk.result.lock() = Vec::new();
    }
}

/// Runs one function, and leaves its reply on the desk. The error is that of a function that has not begun.
fn run(
    home: &mut Option<Home>,
    state: &Arc<State>,
    proxy: &Rc<Proxy>,
    Order { job, protocol, room, .. }: Order,
) -> Result<Done, Vec<u8>> {
    let home = match home.take().filter(|home| home.vm.compat() == job.constants.compat) {
        Some(kept) => home.insert(kept),
        None => {
            let vm = Vm::new(&job.constants, Arc::clone(state))
                .map_err(|text| format!("ERR no Lua interpreter: {text}"))?;
            home.insert(Home { vm, functions: HashMap::new() })
        }
    };
    home.vm.set_limits(job.limits);
    home.vm.begin_command();
    let function = home.function(&job)?;

    let callee = Callee { entry: Entry::Function, name: job.function.name.as_bytes() };
    let keys = borrowed(&job.keys);
    let args = borrowed(&job.args);
    let mut result = Vec::new();
    let mut reply = Reply::new(&mut result, protocol).within(room);
    let (_, done) = home.vm.run(proxy.clone(), &function, callee, &keys, &args, &mut reply);
    *proxy.desk.result.lock() = result;
    Ok(done)
}
