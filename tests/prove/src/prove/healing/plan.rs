//! The kinds of system calls, the ways in which they fail, and the seeded order of rounds.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use fastrand::Rng;

use crate::injection::Rule;

/// Number of brokers.
pub(super) const BROKERS: u32 = 3;

/// How long most faults last from their first effect, in milliseconds. Every partition rolls a segment in this time.
const SHORT_MS: Range<u64> = 1500..3500;

/// How long the long faults last: longer than `cluster health` may take to report them.
const LONG_MS: Range<u64> = 19_000..22_000;

/// The delay of a slow call, in milliseconds.
const DELAY_MS: Range<u32> = 50..400;

/// Breaks some connections. Brokers connect to each other only after a connection has broken.
const RESETS: (&str, &str) = ("recvfrom", "error=ECONNRESET:when=20+40");

/// A kind of system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Call {
    /// Opens or creates a file.
    Open,
    /// Reads a file without a mapping.
    Read,
    /// Writes a file.
    Write,
    /// Syncs a file, a directory or a file system.
    Sync,
    /// Allocates blocks.
    Allocate,
    /// Sets the length of a file.
    Truncate,
    /// Maps a file or memory.
    Map,
    /// Reads the status of a file or a file system.
    Stat,
    /// Renames a file.
    Rename,
    /// Removes a file or a directory.
    Remove,
    /// Creates a directory.
    Mkdir,
    /// Lists a directory.
    List,
    /// Accepts a connection.
    Accept,
    /// Opens a connection. The fault also resets some connections.
    Connect,
    /// Registers a socket with the event loop.
    Register,
    /// Sends on a socket.
    Send,
    /// Receives on a socket.
    Receive,
    /// Any call that returns a new descriptor. The fault also resets some connections.
    Descriptor,
}

/// What happens to a system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "UPPER")]
pub(super) enum Effect {
    Emfile,
    Enospc,
    Enomem,
    Eio,
    #[value(name = "slow")]
    Slow,
}

/// One round.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) call: Call,
    effect: Effect,
    /// The delay of each affected call, if the effect is [`Effect::Slow`].
    delay_ms: u32,
    /// The fault affects every Nth call of a thread. Values above 1 reach the later steps of an operation.
    every: u32,
    /// The indexes of the affected brokers.
    pub(super) victims: Vec<usize>,
    pub(super) lasts: Duration,
    /// Whether the fault lasts long enough to judge `cluster health` during it.
    pub(super) is_long: bool,
}

/// An endless series of rounds. It uses every pair of a call and an effect before it repeats one.
pub(super) struct Plans {
    /// A generator of its own, so that the clients do not disturb the series.
    random: Rng,
    pairs: Vec<(Call, Effect)>,
    victims: Option<u8>,
    long_every: usize,
    drawn: usize,
}

impl Call {
    /// Returns the system calls in the syntax of `strace`, in which `?` marks a call that some architectures lack.
    ///
    /// `write` is missing on purpose: the broker uses it to log and to wake its event loop, but not for its files.
    const fn names(self) -> &'static str {
        match self {
            Self::Open => "?open,openat",
            Self::Read => "pread64",
            Self::Write => "pwrite64,pwritev",
            Self::Sync => "fdatasync,fsync,syncfs,?sync_file_range",
            Self::Allocate => "fallocate",
            Self::Truncate => "ftruncate",
            Self::Map => "mmap",
            Self::Stat => "statx,?fstat,?newfstatat,statfs,fstatfs",
            Self::Rename => "?rename,?renameat,renameat2",
            Self::Remove => "?unlink,unlinkat,?rmdir",
            Self::Mkdir => "?mkdir,mkdirat",
            Self::List => "getdents64",
            Self::Accept => "accept4",
            Self::Connect => "connect",
            Self::Register => "epoll_ctl",
            Self::Send => "sendto,sendmsg,writev",
            Self::Receive => "recvfrom,recvmsg",
            Self::Descriptor => "?open,openat,socket,accept4",
        }
    }

    /// Returns the effects that Linux can have on these calls.
    const fn effects(self) -> &'static [Effect] {
        use Effect::{Eio, Emfile, Enomem, Enospc, Slow};
        match self {
            Self::Open => &[Emfile, Enospc, Enomem, Eio, Slow],
            Self::Write | Self::Sync | Self::Allocate | Self::Rename => &[Enospc, Enomem, Eio, Slow],
            Self::Truncate | Self::Mkdir => &[Enospc, Eio, Slow],
            Self::Read | Self::Stat => &[Enomem, Eio, Slow],
            Self::Remove | Self::List => &[Eio, Slow],
            Self::Accept => &[Emfile, Enomem, Slow],
            Self::Map | Self::Connect | Self::Send => &[Enomem, Slow],
            Self::Register => &[Enospc, Enomem],
            Self::Receive => &[Enomem],
            Self::Descriptor => &[Emfile],
        }
    }
}

impl Plan {
    /// Returns the rules for `strace`. The first one is the fault itself.
    pub(super) fn rules(&self) -> Vec<Rule> {
        let effect = match self.effect {
            Effect::Slow => format!("delay_enter={}", self.delay_ms * 1000),
            error => format!("error={}", name(&error)),
        };
        let fault = Rule { calls: self.call.names(), how: format!("{effect}:when={0}+{0}", self.every) };
        let resets = matches!(self.call, Call::Connect | Call::Descriptor).then_some(RESETS);
        std::iter::once(fault).chain(resets.map(|(calls, how)| Rule { calls, how: how.to_owned() })).collect()
    }

    /// Returns the names of the call and the effect.
    pub(super) fn kind(&self) -> String {
        format!("{} {}", name(&self.call), name(&self.effect))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind())?;
        if self.effect == Effect::Slow {
            write!(f, " by {} ms", self.delay_ms)?;
        }
        if self.every > 1 {
            write!(f, " (1 call in {})", self.every)?;
        }
        let brokers: Vec<String> = self.victims.iter().map(|victim| (victim + 1).to_string()).collect();
        write!(f, " on broker {} for {:.1?}", brokers.join(","), self.lasts)
    }
}

impl Plans {
    /// Plans rounds with these calls and effects; an empty list allows all. Returns `None` if no pair is possible.
    pub(super) fn new(
        seed: u64,
        calls: &[Call],
        effects: &[Effect],
        victims: Option<u8>,
        long_every: usize,
    ) -> Option<Self> {
        let calls = if calls.is_empty() { Call::value_variants() } else { calls };
        let pairs = calls.iter().flat_map(|call| call.effects().iter().map(|effect| (*call, *effect)));
        let pairs: Vec<_> = pairs.filter(|(_, effect)| effects.is_empty() || effects.contains(effect)).collect();
        (!pairs.is_empty()).then(|| Self { random: Rng::with_seed(seed), pairs, victims, long_every, drawn: 0 })
    }

    /// Returns the next round.
    pub(super) fn draw(&mut self) -> Plan {
        let (random, place) = (&mut self.random, self.drawn % self.pairs.len());
        if place == 0 {
            random.shuffle(&mut self.pairs);
        }
        let (call, effect) = self.pairs[place];
        self.drawn += 1;
        let is_long = self.drawn.checked_rem(self.long_every) == Some(0);
        let mut victims: Vec<usize> = (0..BROKERS as usize).collect();
        random.shuffle(&mut victims);
        victims.truncate(self.victims.map_or_else(|| random.usize(1..=BROKERS as usize), usize::from));
        victims.sort_unstable();
        let every = if effect != Effect::Slow && random.u8(..3) == 0 { random.u32(2..=5) } else { 1 };
        let lasts = Duration::from_millis(random.u64(if is_long { LONG_MS } else { SHORT_MS }));
        Plan { call, effect, delay_ms: random.u32(DELAY_MS), every, victims, lasts, is_long }
    }
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}
