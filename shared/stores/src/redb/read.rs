//! What is read from a snapshot. Each function opens one, so all it gives is of one moment.

use std::collections::BTreeSet;
use std::ops::Bound;

use ::redb::{Database, Error, ReadableDatabase, ReadableTable};
use standfast_domain::commit::{IndexScope, Scope};
use standfast_domain::time::Time;
use standfast_ports::{IndexRange, LoadRequest};

use super::tables::{
    EVENTS, EncodedRecords, INDEXES, META, RECORDS, SIZES, index_scope_name, scope_name,
};

/// Gives the latest time stored.
pub(super) fn latest(database: &Database) -> Result<Time, Error> {
    let meta = database.begin_read()?.open_table(META)?;
    let time = meta.get("time")?.map_or(0, |time| time.value());
    Ok(Time(i64::try_from(time).unwrap_or(i64::MAX)))
}

/// Gives records as they are stored.
pub(super) fn records(database: &Database, loads: &[LoadRequest]) -> Result<EncodedRecords, Error> {
    let table = database.begin_read()?.open_table(RECORDS)?;
    loads.iter().map(|load| fields(&table, &load.scope, &load.fields)).collect()
}

/// Gives records of one scope, in a snapshot or within a transaction.
pub(super) fn fields(
    table: &impl ReadableTable<(&'static str, &'static str), &'static [u8]>,
    scope: &Scope,
    fields: &[String],
) -> Result<Vec<Option<Vec<u8>>>, Error> {
    let scope = scope_name(scope);
    let record = |field: &String| {
        Ok(table.get((&*scope, field.as_str()))?.map(|bytes| bytes.value().to_vec()))
    };
    fields.iter().map(record).collect()
}

/// Returns all records of a scope as they are stored.
pub(super) fn all_records(
    database: &Database,
    scope: &Scope,
) -> Result<Vec<(String, Vec<u8>)>, Error> {
    let table = database.begin_read()?.open_table(RECORDS)?;
    let scope = scope_name(scope);
    let next = format!("{scope}\0");
    let found = table.range((&*scope, "")..(next.as_str(), ""))?;
    found
        .map(|entry| {
            let (key, record) = entry?;
            Ok((key.value().1.to_owned(), record.value().to_vec()))
        })
        .collect()
}

/// The names of scopes, and of indexes with their scopes.
type Names = (BTreeSet<String>, Vec<(String, String)>);

/// Returns the names of all scopes and indexes.
pub(super) fn names(database: &Database) -> Result<Names, Error> {
    let snapshot = database.begin_read()?;
    let (records, events) = (snapshot.open_table(RECORDS)?, snapshot.open_table(EVENTS)?);
    let mut scopes = BTreeSet::new();
    let mut from = String::new();
    while let Some(entry) = records.range((from.as_str(), "")..)?.next().transpose()? {
        let scope = entry.0.value().0.to_owned();
        from = format!("{scope}\0");
        scopes.insert(scope);
    }
    from.clear();
    while let Some(entry) = events.range((from.as_str(), 0)..)?.next().transpose()? {
        let scope = entry.0.value().0.to_owned();
        from = format!("{scope}\0");
        scopes.insert(scope);
    }
    let mut indexes = Vec::new();
    for entry in snapshot.open_table(SIZES)?.iter()? {
        let (key, _) = entry?;
        indexes.push((key.value().0.to_owned(), key.value().1.to_owned()));
    }
    Ok((scopes, indexes))
}

/// Gives a page of events.
pub(super) fn events(
    database: &Database,
    scope: &Scope,
    from: u64,
    limit: usize,
) -> Result<Vec<Vec<u8>>, Error> {
    let table = database.begin_read()?.open_table(EVENTS)?;
    let scope = scope_name(scope);
    let page = table.range((&*scope, from)..=(&*scope, u64::MAX))?.take(limit);
    page.map(|entry| Ok(entry?.1.value().to_vec())).collect()
}

/// Gives pages of indexes.
pub(super) fn ranges(
    database: &Database,
    ranges: &[IndexRange],
) -> Result<Vec<Vec<String>>, Error> {
    let table = database.begin_read()?.open_table(INDEXES)?;
    ranges.iter().map(|range| page(&table, range)).collect()
}

fn page(
    table: &impl ReadableTable<(&'static str, &'static str, &'static str), ()>,
    range: &IndexRange,
) -> Result<Vec<String>, Error> {
    if range.before.as_ref().is_some_and(|before| *before <= range.after) {
        return Ok(Vec::new());
    }
    let index_scope = index_scope_name(range.index_scope);
    let low = match range.after.as_str() {
        "" => Bound::Included((&*index_scope, range.index.as_str(), "")),
        after => Bound::Excluded((&*index_scope, range.index.as_str(), after)),
    };
    // No text lies between a name and the name with a zero byte after it.
    let next = format!("{}\0", range.index);
    let high = match &range.before {
        Some(before) => Bound::Excluded((&*index_scope, range.index.as_str(), before.as_str())),
        None => Bound::Excluded((&*index_scope, next.as_str(), "")),
    };
    let mut found = table.range((low, high))?;
    let step = || if range.reverse { found.next_back() } else { found.next() };
    let page = std::iter::from_fn(step).take(range.limit);
    page.map(|entry| Ok(entry?.0.value().2.to_owned())).collect()
}

/// Gives the sizes of indexes.
pub(super) fn counts(
    database: &Database,
    indexes: &[(IndexScope, String)],
) -> Result<Vec<u64>, Error> {
    let table = database.begin_read()?.open_table(SIZES)?;
    let count = |(index_scope, index): &(IndexScope, String)| {
        let key = index_scope_name(*index_scope);
        Ok(table.get((key.as_str(), index.as_str()))?.map_or(0, |size| size.value()))
    };
    indexes.iter().map(count).collect()
}
