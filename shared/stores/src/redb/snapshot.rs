//! Copies an open database as of one transaction.

use ::redb::{
    Database, Error, Key, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, Value,
    WriteTransaction,
};

use super::tables::{EVENTS, INDEXES, META, RECORDS, SIZES};

pub(super) fn copy(source: &Database, target: &Database) -> Result<(), Error> {
    let (from, to) = (source.begin_read()?, super::file::begin_write(target)?);
    copy_table(&from, &to, RECORDS)?;
    copy_table(&from, &to, EVENTS)?;
    copy_table(&from, &to, INDEXES)?;
    copy_table(&from, &to, SIZES)?;
    copy_table(&from, &to, META)?;
    Ok(to.commit()?)
}

fn copy_table<K: Key + 'static, V: Value + 'static>(
    from: &ReadTransaction,
    to: &WriteTransaction,
    table: TableDefinition<K, V>,
) -> Result<(), Error> {
    let mut copy = to.open_table(table)?;
    for row in from.open_table(table)?.iter()? {
        let (key, value) = row?;
        copy.insert(key.value(), value.value())?;
    }
    Ok(())
}
