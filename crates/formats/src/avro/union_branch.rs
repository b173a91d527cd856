//! Chooses the branch of an Avro union for a JSON value.
//!
//! Only the outermost level of the value is checked. To try whole branches could take very long if
//! unions are nested.

use sluice_runtime::work;
use uuid::Uuid;

use super::json_value::json_type_name;
use super::schema::{Schema, TypeId, TypeKind};
use crate::SchemaMismatch;
use crate::schema::JsonValue;

/// The chosen branch of an Avro union, and the JSON value to write.
pub(super) struct BranchChoice<'j> {
    pub(super) index: usize,
    pub(super) type_id: TypeId,
    pub(super) json: &'j JsonValue<'j>,
    pub(super) is_named: bool,
}

impl Schema {
    /// Chooses the branch of an Avro union for a JSON value. `{"branch": value}` names one. The
    /// value alone is enough if there is only one branch besides null, or if only one branch
    /// accepts such a value.
    pub(super) fn choose_branch<'j>(
        &self,
        branches: &[TypeId],
        json: &'j JsonValue<'j>,
    ) -> Result<BranchChoice<'j>, SchemaMismatch> {
        let plain = |index: usize| BranchChoice {
            index,
            type_id: branches[index],
            json,
            is_named: false,
        };
        if matches!(json, JsonValue::Null) {
            let null = branches.iter().position(|branch| self.is_null(*branch));
            return null
                .map(plain)
                .ok_or_else(|| self.no_branch_mismatch(branches, json));
        }
        let named = self.named_branch(branches, json);
        let only = self.only_non_null_branch(branches);
        match (only, named) {
            (Some(index), Some(_)) if self.is_plain_value(branches[index], json) => {
                Ok(plain(index))
            }
            (_, Some(named)) => Ok(named),
            (Some(index), None) => Ok(plain(index)),
            (None, None) => {
                let takes = |index: &usize| self.accepts(branches[*index], json);
                let taking: Vec<usize> = (0..branches.len()).filter(takes).collect();
                match taking[..] {
                    [index] => Ok(plain(index)),
                    [] => Err(self.no_branch_mismatch(branches, json)),
                    [first, ..] => {
                        let names = taking.iter().map(|index| self.type_name(branches[*index]));
                        let names: Vec<&str> = names.collect();
                        let names = names.join(" and ");
                        let first = self.type_name(branches[first]);
                        let message =
                            format!("may be {names}: name one of them, as in {{\"{first}\": …}}");
                        Err(SchemaMismatch::new(message))
                    }
                }
            }
        }
    }

    /// Chooses the branch of an Avro union for a field's default: the first branch that accepts it.
    /// A default does not name a branch.
    pub(super) fn choose_default_branch<'j>(
        &self,
        branches: &[TypeId],
        json: &'j JsonValue<'j>,
    ) -> Result<BranchChoice<'j>, SchemaMismatch> {
        let takes = |branch: &TypeId| match self.get_type(*branch).kind.underlying_kind() {
            Some(kind) => self.kind_accepts(&kind, json),
            None => self.accepts(*branch, json),
        };
        let index = branches.iter().position(takes);
        let index = index.ok_or_else(|| self.no_branch_mismatch(branches, json))?;
        Ok(BranchChoice {
            index,
            type_id: branches[index],
            json,
            is_named: false,
        })
    }

    /// Returns the branch of an Avro union that is not null, if there is only one. Its values are
    /// written without its name.
    pub(super) fn only_non_null_branch(&self, branches: &[TypeId]) -> Option<usize> {
        // A valid union has null only once.
        if branches.len() > 2 {
            return None;
        }
        let mut others = (0..branches.len()).filter(|index| !self.is_null(branches[*index]));
        let only = others.next()?;
        others.next().is_none().then_some(only)
    }

    pub(super) fn named_branch<'j>(
        &self,
        branches: &[TypeId],
        json: &'j JsonValue<'j>,
    ) -> Option<BranchChoice<'j>> {
        let [(name, value)] = json.as_object()?.members() else {
            return None;
        };
        let index = self.find_branch(branches, name)?;
        Some(BranchChoice {
            index,
            type_id: branches[index],
            json: value,
            is_named: true,
        })
    }

    /// Returns the branch with this name. The last part of the name is enough if only one branch
    /// has it.
    fn find_branch(&self, branches: &[TypeId], name: &str) -> Option<usize> {
        let is = |branch: &TypeId| self.type_name(*branch) == name;
        branches.iter().position(is).or_else(|| {
            let short = |index: &usize| {
                let (_, last) = self.type_name(branches[*index]).rsplit_once('.')?;
                Some(last == name)
            };
            let mut found = (0..branches.len()).filter(|index| short(index) == Some(true));
            let first = found.next()?;
            found.next().is_none().then_some(first)
        })
    }

    /// Whether an object that seems to name the only branch is a value of that branch instead.
    fn is_plain_value(&self, branch: TypeId, json: &JsonValue<'_>) -> bool {
        match &self.get_type(branch).kind {
            TypeKind::Map(values) => json.as_object().is_some_and(|map| {
                map.members()
                    .iter()
                    .all(|(_, value)| self.accepts(*values, value))
            }),
            _ => self.accepts(branch, json),
        }
    }

    /// Whether the outermost level of the value fits the type.
    fn accepts(&self, type_id: TypeId, json: &JsonValue<'_>) -> bool {
        self.kind_accepts(&self.get_type(type_id).kind, json)
    }

    fn kind_accepts(&self, kind: &TypeKind, json: &JsonValue<'_>) -> bool {
        if work::spend(kind.steps(json)).is_err() {
            return false;
        }
        match kind {
            TypeKind::Null => matches!(json, JsonValue::Null),
            TypeKind::Boolean => matches!(json, JsonValue::Bool(_)),
            TypeKind::Int => json
                .as_plain_integer()
                .is_some_and(|n| i32::try_from(n).is_ok()),
            TypeKind::Long => json.as_plain_integer().is_some(),
            TypeKind::Float | TypeKind::Double => {
                matches!(json, JsonValue::Number(_))
                    || json
                        .as_str()
                        .is_some_and(|text| parse_non_finite(text).is_some())
            }
            TypeKind::Bytes => json.as_str().is_some_and(is_bytes),
            TypeKind::String => matches!(json, JsonValue::String(_)),
            TypeKind::Fixed(size) => {
                let fits = |text: &str| is_bytes(text) && text.chars().count() == *size;
                json.as_str().is_some_and(fits)
            }
            TypeKind::Uuid => json
                .as_str()
                .is_some_and(|text| Uuid::parse_str(text).is_ok()),
            TypeKind::Decimal(decimal) => decimal.encode(json).is_ok(),
            TypeKind::Duration => json
                .as_object()
                .is_some_and(|parts| parts.len() == 3 && parts.get("months").is_some()),
            TypeKind::Enum(symbols) => {
                let is = |text: &str| symbols.iter().any(|symbol| symbol == text);
                json.as_str().is_some_and(is)
            }
            TypeKind::Array(_) => matches!(json, JsonValue::Array(_)),
            TypeKind::Map(_) => matches!(json, JsonValue::Object(_)),
            TypeKind::Record(fields) => json.as_object().is_some_and(|object| {
                let is_field = |name: &str| {
                    work::spend(fields.len()).is_ok()
                        && fields.iter().any(|field| field.name == name)
                };
                object.names().all(is_field)
                    && fields
                        .iter()
                        .all(|field| field.default.is_some() || object.get(&field.name).is_some())
            }),
            TypeKind::Union(branches) => {
                self.named_branch(branches, json).is_some()
                    || branches.iter().any(|branch| self.accepts(*branch, json))
            }
        }
    }

    fn no_branch_mismatch(&self, branches: &[TypeId], json: &JsonValue<'_>) -> SchemaMismatch {
        let names: Vec<&str> = branches
            .iter()
            .map(|branch| self.type_name(*branch))
            .collect();
        let names = names.join(", ");
        let found = match json {
            JsonValue::Object(_) => "an object that fits none of them".to_owned(),
            other => json_type_name(other),
        };
        SchemaMismatch::new(format!("must be one of {names}, not {found}"))
    }

    fn is_null(&self, type_id: TypeId) -> bool {
        matches!(self.get_type(type_id).kind, TypeKind::Null)
    }

    pub(super) fn type_name(&self, type_id: TypeId) -> &str {
        &self.get_type(type_id).name
    }
}

/// Parses the name of a number that JSON cannot represent, such as `NaN`.
pub(super) fn parse_non_finite(text: &str) -> Option<f64> {
    match text {
        "NaN" => Some(f64::NAN),
        "Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        _ => None,
    }
}

/// Whether each character represents a byte.
fn is_bytes(text: &str) -> bool {
    text.chars().all(|letter| u8::try_from(letter).is_ok())
}
