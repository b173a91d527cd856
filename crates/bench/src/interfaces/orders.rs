//! Generates the records: orders that differ from each other, with nested objects, escapes and text
//! that is not ASCII. Equal or plain records would hide the cost of parsing and escaping.

use std::fmt;

use clap::ValueEnum;
use fastrand::Rng;
use serde::Serialize;

/// The first member of each order. Nothing else in a response has this text.
pub(super) const FIRST_MEMBER: &str = "orderId";

/// Orders have these in turn, so a filter for one of them selects an exact share.
pub(super) const STATUSES: [&str; 4] = ["CREATED", "PAID", "SHIPPED", "REFUNDED"];

const NAMES: [&str; 6] = [
    "Ada Okafor",
    "Jürgen Weiß",
    "山田 花子",
    "Seán O'Neill",
    "Мария Орлова",
    "Li Wei",
];
const CITIES: [&str; 5] = ["Leeds", "São Paulo", "Kraków", "大阪", "Austin"];
const NOTES: [&str; 5] = [
    "",
    "Leave it at the door.",
    "Ring twice.\nAsk for \"Sam\".",
    "Gift 🎁\tno invoice",
    "See scans\\2027\\receipt.pdf",
];
const ADJECTIVES: [&str; 8] = [
    "Compact", "Wireless", "Große", "27\"", "Recycled", "Café", "Folding", "Spare",
];
const PRODUCTS: [&str; 8] = [
    "monitor stand",
    "desk lamp, black",
    "cable, USB-C/HDMI",
    "travel mug",
    "notebook (A5)",
    "急須 teapot",
    "keyboard cover",
    "shelf bracket",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum)]
pub(super) enum Size {
    /// Orders with 1 to 3 items, about 350 B
    Small,
    /// Orders with 200 to 300 items, about 22 kB
    Large,
}

impl Size {
    /// Returns the number of records in a request that writes them, or receives them from a queue.
    pub(super) fn batch(self) -> usize {
        match self {
            Self::Small => 100,
            Self::Large => 10,
        }
    }

    /// Returns the different orders, which a case repeats. They are the same in each run.
    pub(super) fn orders(self) -> Vec<OrderRecord> {
        let (count, items) = match self {
            Self::Small => (2_000, 1..=3),
            Self::Large => (200, 200..=300),
        };
        let mut rng = Rng::with_seed(1);
        let mut records = Vec::new();
        for status in STATUSES.into_iter().cycle().take(count) {
            let item_count = rng.usize(items.clone());
            let order = Order::random(&mut rng, status, item_count);
            records.push(OrderRecord {
                json: serde_json::to_string(&order).expect("an order has JSON"),
                key: order.order_id,
            });
        }
        records
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Small => "small",
            Self::Large => "large",
        })
    }
}

#[derive(Debug)]
pub(super) struct OrderRecord {
    /// Digits, so that it is valid both as text and as JSON.
    pub(super) key: String,
    pub(super) json: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Order {
    order_id: String,
    status: &'static str,
    created_at: u64,
    note: &'static str,
    customer: Customer,
    items: Vec<Item>,
}

#[derive(Serialize)]
struct Customer {
    name: &'static str,
    city: &'static str,
}

#[derive(Serialize)]
struct Item {
    sku: String,
    name: String,
    quantity: u32,
    price: f64,
}

impl Order {
    fn random(rng: &mut Rng, status: &'static str, item_count: usize) -> Self {
        Self {
            order_id: rng.u32(1_000_000..).to_string(),
            status,
            created_at: rng.u64(1_800_000_000_000..1_830_000_000_000),
            note: pick(rng, &NOTES),
            customer: Customer {
                name: pick(rng, &NAMES),
                city: pick(rng, &CITIES),
            },
            items: (0..item_count).map(|_| Item::random(rng)).collect(),
        }
    }
}

impl Item {
    fn random(rng: &mut Rng) -> Self {
        Self {
            sku: format!("SKU-{:012X}", rng.u64(..1 << 48)),
            name: format!("{} {}", pick(rng, &ADJECTIVES), pick(rng, &PRODUCTS)),
            quantity: rng.u32(1..200),
            price: f64::from(rng.u32(50..200_000)) / 100.0,
        }
    }
}

fn pick(rng: &mut Rng, texts: &[&'static str]) -> &'static str {
    texts[rng.usize(..texts.len())]
}
