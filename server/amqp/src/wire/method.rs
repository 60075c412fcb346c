//! All methods, with RabbitMQ's extensions, and one for the command line.

use bytes::{Buf, BufMut, Bytes};

use super::fault::{Fault, Result, fault};
use super::field::{Field, Short};
use super::table::{DEPTH_MAX, Table};

/// Defines the methods. The types in brackets are those of leading arguments that the protocol has retired.
macro_rules! methods {
    ($($class:literal $id:literal $name:literal $method:ident $([$($retired:ty),*])?
        $({ $($field:ident: $type:ty),* })?;)*) => {
        /// A method with its arguments.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Method { $($method $({ $($field: $type),* })?,)* }

        impl Method {
            /// Returns the numbers of the class and the method.
            pub const fn id(&self) -> (u16, u16) {
                match self { $(Self::$method { .. } => ($class, $id),)* }
            }

            pub const fn name(&self) -> &'static str {
                match self { $(Self::$method { .. } => $name,)* }
            }

            fn read_arguments(id: (u16, u16), input: &mut Bytes) -> Option<Self> {
                let flags = &mut None;
                match id {
                    $(($class, $id) => {
                        $($(<$retired>::read(input, flags)?;)*)?
                        Some(Self::$method $({ $($field: Field::read(input, flags)?),* })?)
                    })*
                    _ => None,
                }
            }

            pub(super) fn write(&self, output: &mut Vec<u8>) {
                output.put_u16(self.id().0);
                output.put_u16(self.id().1);
                let flags = &mut None;
                match self {$(
                    Self::$method $({ $($field),* })? => {
                        $($(<$retired>::default().write(output, flags);)*)?
                        $($($field.write(output, flags);)*)?
                    }
                )*}
            }
        }
    };
}

methods! {
    10 10 "connection.start" Start { major: u8, minor: u8, properties: Table, mechanisms: Bytes, locales: Bytes };
    10 11 "connection.start-ok" StartOk { properties: Table, mechanism: String, response: Bytes, locale: Short };
    10 30 "connection.tune" Tune { channel_max: u16, frame_max: u32, heartbeat: u16 };
    10 31 "connection.tune-ok" TuneOk { channel_max: u16, frame_max: u32, heartbeat: u16 };
    10 40 "connection.open" Open { virtual_host: String, capabilities: Short, insist: bool };
    10 41 "connection.open-ok" OpenOk [Short];
    10 50 "connection.close" Close { code: u16, text: Short, class: u16, method: u16 };
    10 51 "connection.close-ok" CloseOk;
    10 60 "connection.blocked" Blocked { reason: String };
    10 61 "connection.unblocked" Unblocked;
    10 70 "connection.update-secret" UpdateSecret { secret: Bytes, reason: Short };
    10 71 "connection.update-secret-ok" UpdateSecretOk;

    20 10 "channel.open" ChannelOpen [Short];
    20 11 "channel.open-ok" ChannelOpenOk [Bytes];
    20 20 "channel.flow" Flow { active: bool };
    20 21 "channel.flow-ok" FlowOk { active: bool };
    20 40 "channel.close" ChannelClose { code: u16, text: Short, class: u16, method: u16 };
    20 41 "channel.close-ok" ChannelCloseOk;

    30 10 "access.request" AccessRequest { realm: Short, flags: u8 };
    30 11 "access.request-ok" AccessRequestOk { ticket: u16 };

    40 10 "exchange.declare" ExchangeDeclare [u16] {
        name: String, kind: String, passive: bool, durable: bool, auto_delete: bool, internal: bool, no_wait: bool,
        arguments: Table
    };
    40 11 "exchange.declare-ok" ExchangeDeclareOk;
    40 20 "exchange.delete" ExchangeDelete [u16] { name: String, if_unused: bool, no_wait: bool };
    40 21 "exchange.delete-ok" ExchangeDeleteOk;
    40 30 "exchange.bind" ExchangeBind [u16] {
        target: String, source: String, key: Short, no_wait: bool, arguments: Table
    };
    40 31 "exchange.bind-ok" ExchangeBindOk;
    40 40 "exchange.unbind" ExchangeUnbind [u16] {
        target: String, source: String, key: Short, no_wait: bool, arguments: Table
    };
    40 51 "exchange.unbind-ok" ExchangeUnbindOk;

    50 10 "queue.declare" QueueDeclare [u16] {
        name: String, passive: bool, durable: bool, exclusive: bool, auto_delete: bool, no_wait: bool, arguments: Table
    };
    50 11 "queue.declare-ok" QueueDeclareOk { name: String, messages: u32, consumers: u32 };
    50 20 "queue.bind" QueueBind [u16] { target: String, source: String, key: Short, no_wait: bool, arguments: Table };
    50 21 "queue.bind-ok" QueueBindOk;
    50 30 "queue.purge" QueuePurge [u16] { name: String, no_wait: bool };
    50 31 "queue.purge-ok" QueuePurgeOk { messages: u32 };
    50 40 "queue.delete" QueueDelete [u16] { name: String, if_unused: bool, if_empty: bool, no_wait: bool };
    50 41 "queue.delete-ok" QueueDeleteOk { messages: u32 };
    50 50 "queue.unbind" QueueUnbind [u16] { target: String, source: String, key: Short, arguments: Table };
    50 51 "queue.unbind-ok" QueueUnbindOk;

    60 10 "basic.qos" Qos { prefetch_size: u32, prefetch_count: u16, global: bool };
    60 11 "basic.qos-ok" QosOk;
    60 20 "basic.consume" Consume [u16] {
        queue: String, consumer: String, no_local: bool, no_ack: bool, exclusive: bool, no_wait: bool, arguments: Table
    };
    60 21 "basic.consume-ok" ConsumeOk { consumer: String };
    60 30 "basic.cancel" Cancel { consumer: String, no_wait: bool };
    60 31 "basic.cancel-ok" CancelOk { consumer: String };
    60 40 "basic.publish" Publish [u16] { exchange: String, key: Short, mandatory: bool, immediate: bool };
    60 50 "basic.return" Return { code: u16, text: String, exchange: String, key: Short };
    60 60 "basic.deliver" Deliver { consumer: String, tag: u64, redelivered: bool, exchange: String, key: Short };
    60 70 "basic.get" Get [u16] { queue: String, no_ack: bool };
    60 71 "basic.get-ok" GetOk { tag: u64, redelivered: bool, exchange: String, key: Short, messages: u32 };
    60 72 "basic.get-empty" GetEmpty [Short];
    60 80 "basic.ack" Ack { tag: u64, multiple: bool };
    60 90 "basic.reject" Reject { tag: u64, requeue: bool };
    60 100 "basic.recover-async" RecoverAsync { requeue: bool };
    60 110 "basic.recover" Recover { requeue: bool };
    60 111 "basic.recover-ok" RecoverOk;
    60 120 "basic.nack" Nack { tag: u64, multiple: bool, requeue: bool };

    85 10 "confirm.select" ConfirmSelect { no_wait: bool };
    85 11 "confirm.select-ok" ConfirmSelectOk;

    90 10 "tx.select" TxSelect;
    90 11 "tx.select-ok" TxSelectOk;
    90 20 "tx.commit" TxCommit;
    90 21 "tx.commit-ok" TxCommitOk;
    90 30 "tx.rollback" TxRollback;
    90 31 "tx.rollback-ok" TxRollbackOk;

    // A call of the management API, in place of `connection.open`.
    61440 10 "tidelog.manage" Manage { method: String, target: Bytes, body: Bytes };
    61440 11 "tidelog.manage-ok" ManageOk { status: u16, body: Bytes };
}

impl Method {
    pub(super) fn read(mut input: Bytes) -> Result<Self> {
        let method @ (class, id) = input.try_get_u16().ok().zip(input.try_get_u16().ok()).unwrap_or_default();
        Self::read_arguments(method, &mut input).filter(|_| input.is_empty()).ok_or_else(|| {
            let rules = format!("names must be UTF-8, and tables may nest {DEPTH_MAX} times");
            Fault { method, ..fault!(FrameError, "method {id} of class {class} is unknown or malformed; {rules}") }
        })
    }

    /// Returns the method that closes a channel, or the connection if `channel` is 0.
    pub fn closing(channel: u16, fault: &Fault) -> Self {
        let text = Short(fault.text[..fault.text.floor_char_boundary(255)].to_owned().into());
        let (code, (class, method)) = (fault.code as u16, fault.method);
        match channel {
            0 => Self::Close { code, text, class, method },
            _ => Self::ChannelClose { code, text, class, method },
        }
    }
}
