//! Adds to the number in a string or a hash field.

use bytes::Bytes;

use super::{RedisKey, ValueCell, element_size};
use crate::redis::number::{RedisFloat, parse_integer};
use crate::redis::{CommandError, RedisType};

impl RedisKey {
    /// Returns the current text of the number to change: the key's value or a hash field.
    fn number(&self, field: Option<&Bytes>) -> Result<Option<Bytes>, CommandError> {
        match field {
            None => self.check_type(RedisType::String).map(|()| self.value()),
            Some(name) => self
                .check_type(RedisType::Hash)
                .map(|()| self.elements.get(name).and_then(ValueCell::value)),
        }
    }

    pub(super) fn add(&mut self, field: Option<&Bytes>, by: i64) -> Result<Bytes, CommandError> {
        let old = self.number(field)?;
        let number = old
            .as_ref()
            .map_or(Some(0), |text| parse_integer(text))
            .ok_or(CommandError::NotAnInteger)?;
        let sum = Bytes::from(number.checked_add(by).ok_or(CommandError::Overflow)?.to_string());
        match (by, old) {
            // Adding 0 creates no increments, so a new key needs an explicit value.
            (0, None) => self.rewrite(field, sum.clone())?,
            _ if self.atomic => self.add_to_text(field, by, &sum)?,
            _ => self.counter(field)?.add(by),
        }
        Ok(sum)
    }

    /// Adds an atomic increment to the stored text of a number. Existing non-atomic increments stay
    /// separate, because in the text they would be lost to a concurrent SET or DEL that preceded
    /// them, or would survive one that has read them.
    fn add_to_text(
        &mut self,
        field: Option<&Bytes>,
        by: i64,
        sum: &Bytes,
    ) -> Result<(), CommandError> {
        let cell = field.map_or(Some(&self.text), |name| self.elements.get(name));
        let split = cell.and_then(|cell| {
            let text = cell.text.as_ref().map_or(Some(0), |text| parse_integer(text))?;
            Some((cell.sum?, text.checked_add(by)?))
        });
        let Some((increments, text)) = split else { return self.rewrite(field, sum.clone()) };
        self.rewrite(field, text.to_string().into())?;
        let cell = match field {
            None => &mut self.text,
            Some(name) => self.elements.entry(name.clone()).or_default(),
        };
        cell.sum = Some(increments);
        Ok(())
    }

    pub(super) fn add_float(
        &mut self,
        field: Option<&Bytes>,
        by: &Bytes,
    ) -> Result<Bytes, CommandError> {
        let old = self.number(field)?.unwrap_or_else(|| Bytes::from_static(b"0"));
        let number = RedisFloat::parse(&old).ok_or(CommandError::NotAFloat)?;
        let sum = number
            .checked_add(RedisFloat::parse(by).ok_or(CommandError::NotAFloat)?)
            .ok_or(CommandError::NotFinite)?
            .to_bytes();
        self.rewrite(field, sum.clone())?;
        Ok(sum)
    }

    fn rewrite(&mut self, field: Option<&Bytes>, text: Bytes) -> Result<(), CommandError> {
        match field {
            None => self.replace(text, true),
            Some(name) => drop(self.put(RedisType::Hash, [(name, &text)].into_iter())?),
        }
        Ok(())
    }

    /// Returns the cell to increment: the key's value, or a field.
    fn counter(&mut self, field: Option<&Bytes>) -> Result<&mut ValueCell, CommandError> {
        if let Some(name) = field {
            return self.element_counter(RedisType::Hash, name);
        }
        (self.kind, self.writes.incremental) = (Some(RedisType::String), true);
        Ok(&mut self.text)
    }

    /// Returns the cell of a field or member to increment, which is created if necessary.
    pub(super) fn element_counter(
        &mut self,
        kind: RedisType,
        name: &Bytes,
    ) -> Result<&mut ValueCell, CommandError> {
        if !self.elements.contains_key(name) {
            let growth = element_size(name, &ValueCell::default());
            self.check_capacity(growth)?;
            self.bytes += growth;
        }
        (self.kind, self.writes.incremental) = (Some(kind), true);
        Ok(self.elements.entry(name.clone()).or_default())
    }
}
