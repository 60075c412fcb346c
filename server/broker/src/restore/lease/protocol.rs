//! The rules of the lease. They need consistent listings, but neither a clock nor a conditional write.
//!
//! A renewal commits the next name in the cluster's metadata, writes it to the store, and lists the names there. A
//! cluster has lost the lease if the store has another name whose number is at least that of its own. Of two copies that
//! renew at the same time, the one that lists later sees the other, so at most one continues.
//!
//! A leader publishes its manifest, checks the lease, and only then gives up its tail. A new holder renews the lease, and
//! only then reads that manifest. So it knows every object that is the last copy of its records.

#[cfg(test)]
mod tests;

use std::fmt;

use tidelog_raft::metadata::Lease;

use crate::cold::ColdError;

/// How often a step is repeated because another broker of the same cluster has renewed meanwhile.
const TRIES_MAX: usize = 8;

/// A name of the lease, as the store has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    number: u64,
    random: u64,
}

/// The metadata of one cluster, and the folder that it shares with its copies.
pub(super) trait Site {
    /// Returns the name in this broker's metadata, which may lag behind.
    fn name(&self) -> Option<Name>;

    /// Waits until this broker's metadata has every committed name.
    async fn catch_up(&self) -> Result<(), ColdError>;

    /// Draws a random name with this number, and commits it unless `from` has been replaced.
    async fn draw(&self, from: Option<Name>, number: u64) -> Result<Name, ColdError>;

    async fn list(&self) -> Result<Vec<Name>, ColdError>;

    async fn put(&self, name: Name) -> Result<(), ColdError>;

    async fn delete(&self, name: Name) -> Result<(), ColdError>;
}

/// What a broker has done since its start.
#[derive(Debug, Default)]
pub(super) struct Holder {
    is_renewed: bool,
}

impl Holder {
    /// Renews or claims the lease, unless that was done since the start. A copy of the broker's disk has every earlier
    /// name, so only a check after this call tells the two apart.
    pub(super) async fn begin(&mut self, site: &impl Site, claims: impl Fn() -> bool) -> Result<(), ColdError> {
        if self.is_renewed {
            return Ok(());
        }
        site.catch_up().await?;
        if claims() {
            claim(site).await?;
        } else {
            renew(site).await?;
        }
        self.is_renewed = true;
        Ok(())
    }
}

/// Returns the cluster's name, unless one of the `listed` names beats it.
pub(super) async fn check(site: &impl Site, listed: &[Name]) -> Result<Option<Name>, ColdError> {
    let is_beaten =
        |own: Option<Name>| listed.iter().any(|it| own.is_none_or(|own| *it != own && it.number >= own.number));
    let mut own = site.name();
    if is_beaten(own) {
        site.catch_up().await?;
        own = site.name();
    }
    if is_beaten(own) { Err(ColdError::LeaseLost) } else { Ok(own) }
}

pub(super) async fn renew(site: &impl Site) -> Result<(), ColdError> {
    for _ in 0..TRIES_MAX {
        // An unfinished renewal is repeated. Skipping its number would hide a copy that has drawn the same one.
        let (own, _) = confirm(site).await?;
        if replace(site, own, own.map_or(0, |own| own.number)).await? {
            return Ok(());
        }
    }
    Err(busy())
}

pub(super) async fn claim(site: &impl Site) -> Result<(), ColdError> {
    for _ in 0..TRIES_MAX {
        let listed = site.list().await?;
        let own = site.name();
        let highest = listed.into_iter().chain(own).map(|name| name.number).max();
        // The holder may be about to write the next number.
        if replace(site, own, highest.unwrap_or(0).saturating_add(1)).await? {
            return Ok(());
        }
    }
    Err(busy())
}

/// Replaces the name `from` by one after `number`. Returns `false` if another broker of the cluster came first.
async fn replace(site: &impl Site, from: Option<Name>, number: u64) -> Result<bool, ColdError> {
    let drawn = site.draw(from, number.saturating_add(1)).await?;
    if site.name() != Some(drawn) {
        return Ok(false);
    }
    let (_, listed) = confirm(site).await?;
    // The previous name stays, because the listing of a directory can miss a file that is added while it runs.
    for older in listed.into_iter().filter(|name| name.number < number) {
        site.delete(older).await?;
    }
    Ok(true)
}

/// Makes sure that the store has the cluster's name, and none that beats it. Returns that name, and all listed ones.
async fn confirm(site: &impl Site) -> Result<(Option<Name>, Vec<Name>), ColdError> {
    for _ in 0..TRIES_MAX {
        let listed = site.list().await?;
        match check(site, &listed).await? {
            Some(own) if !listed.contains(&own) => site.put(own).await?,
            own => return Ok((own, listed)),
        }
    }
    Err(busy())
}

fn busy() -> ColdError {
    ColdError::NotRenewed { reason: "other brokers keep renewing it, or the store does not list it".to_owned() }
}

impl Name {
    pub(super) const fn of(lease: Lease) -> Self {
        Self { number: lease.number, random: lease.random }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (number, random) = text.strip_prefix("lease-")?.split_once('-')?;
        Some(Self { number: number.parse().ok()?, random: u64::from_str_radix(random, 16).ok()? })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lease-{:020}-{:016x}", self.number, self.random)
    }
}
