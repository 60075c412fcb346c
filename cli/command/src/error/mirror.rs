//! Errors of `tidelog mirror`.

#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error("mirror {name} exists, but does not copy topic {topic} yet: {reason}; see: tidelog mirror describe {name}")]
    NotCopying { name: String, topic: String, reason: String },
    #[error("mirror {name} has no topic {topic}")]
    NoTopic { name: String, topic: String },
    #[error(
        "nothing was promoted: {reasons}; stop the source's clients and try again; if schedules or delays keep it busy, set its cluster config queues_frozen=true; if the source is lost, add --force"
    )]
    NotPromoted { reasons: String },
    #[error("nothing was promoted, because of the losses above; remove their causes, or add --accept {kinds}")]
    Unaccepted { kinds: String },
    #[error("nothing was deleted, because of the losses above; save those records, and add --accept {kinds}")]
    NotReplaced { kinds: String },
    #[error("the promotion has begun, but is not complete: {reasons}; the brokers complete it once they can")]
    Unfinished { reasons: String },
}
