//! Tests that a query and JSON give the same filters.

use serde_json::json;
use sluice_api_types::fields::NoFields;
use sluice_api_types::filter::{ApiFilter, MAX_TEXTS};
use sluice_types::Filter;

use super::{FieldErrors, Fields};

fn from_query(query: &str) -> Result<Filter, Vec<String>> {
    let errors = FieldErrors::default();
    let (fields, filter) = Fields::<NoFields>::from_query_with_filter(query, errors);
    let errors = fields.parse_and_continue().1.into_field(filter);
    errors.map_err(|errors| errors.into_iter().map(|error| error.field).collect())
}

#[test]
fn query_and_json_give_the_same_filter() {
    let query = "key=b&key=a&key_prefix=&header=h%3D1=2&value=/a~1b=x+y&value=/a~1b=1";
    let json = json!({"key": ["a", "b"], "key_prefix": [""], "header": {"h": ["1=2"]},
        "value": {"/a~1b": ["1", "x y"]}});
    let filter = ApiFilter::parse(&json).unwrap();
    assert_eq!(from_query(query).as_ref(), Ok(&filter.0));
    assert_eq!(json!(filter), json);
    let single = ApiFilter::parse(&json!({"key": "a"})).unwrap();
    assert_eq!(from_query("key=a"), Ok(single.0));
}

#[test]
fn every_mistake_is_reported() {
    let fields = from_query("header=h&value=status=paid&value=/a&keys=1").unwrap_err();
    assert_eq!(fields, ["header", "value", "value", "keys"]);
    let many: String = (0..=MAX_TEXTS).map(|key| format!("key={key}&")).collect();
    assert_eq!(from_query(&many).unwrap_err(), ["filter"]);
    let json = json!({"header": "h", "key": [], "other": 1, "value": {"/a": 1, "b": "c"}});
    let errors = ApiFilter::parse(&json).err().unwrap().into_iter();
    let fields: Vec<_> = errors.map(|error| error.field).collect();
    assert_eq!(fields, [".header", ".key", ".other", ".value", ".value"]);
}
