//! Counts vowels, with Extism's interface. `compute` does the work of a typical function: it writes, parses, sorts and sums 500 orders.
use std::collections::HashMap;

#[link(wasm_import_module = "extism:host/env")]
extern "C" {
    fn input_length() -> u64;
    fn input_load_u8(offset: u64) -> u32;
    fn alloc(length: u64) -> u64;
    fn store_u8(address: u64, byte: u32);
    fn output_set(address: u64, length: u64);
}

fn output(text: String) -> i32 {
    unsafe {
        let block = alloc(text.len() as u64);
        for (i, byte) in text.bytes().enumerate() {
            store_u8(block + i as u64, byte.into());
        }
        output_set(block, text.len() as u64);
    }
    0
}

#[no_mangle]
pub extern "C" fn vowels() -> i32 {
    let count = unsafe { (0..input_length()).filter(|&i| b"aeiou".contains(&(input_load_u8(i) as u8))).count() };
    output(format!("{{\"count\":{count}}}"))
}

#[derive(Default)]
struct Order {
    id: u32,
    customer: String,
    cents: u32,
}

/// Parses an array of orders, whose members may come in any order. Strings have no escapes.
fn parse(json: &str) -> Option<Vec<Order>> {
    fn string(text: &str) -> Option<(&str, &str)> {
        text.strip_prefix('"')?.split_once('"')
    }
    fn number(text: &str) -> Option<(u32, &str)> {
        let (digits, rest) = text.split_at(text.bytes().position(|b| !b.is_ascii_digit())?);
        Some((digits.parse().ok()?, rest))
    }
    let (mut orders, mut rest) = (Vec::new(), json.strip_prefix('[')?);
    while rest != "]" {
        let mut order = Order::default();
        rest = rest.strip_prefix(',').unwrap_or(rest).strip_prefix('{')?;
        while !rest.starts_with('}') {
            let (name, value) = string(rest.strip_prefix(',').unwrap_or(rest))?;
            let value = value.strip_prefix(':')?;
            match name {
                "id" => (order.id, rest) = number(value)?,
                "cents" => (order.cents, rest) = number(value)?,
                "customer" => (order.customer, rest) = string(value).map(|(s, rest)| (s.to_owned(), rest))?,
                _ => return None,
            }
        }
        rest = &rest[1..];
        orders.push(order);
    }
    Some(orders)
}

/// Appends a text and a number. Like the JSON libraries, it avoids `format!`, which is slow.
fn push(out: &mut String, text: &str, number: u32) {
    out.push_str(text);
    let (mut digits, mut start, mut rest) = ([0; 10], 10, number);
    while rest > 0 || start == 10 {
        start -= 1;
        (digits[start], rest) = (b'0' + (rest % 10) as u8, rest / 10);
    }
    out.extend(digits[start..].iter().map(|&digit| char::from(digit)));
}

#[no_mangle]
pub extern "C" fn compute() -> i32 {
    let order = |i| {
        let mut customer = String::with_capacity(16);
        push(&mut customer, "customer-", i * 7919 % 97);
        Order { id: i, customer, cents: i * 104729 % 10007 }
    };
    let all: Vec<Order> = (0..std::hint::black_box(500)).map(order).collect();
    let mut json = String::from("[");
    for (i, o) in all.iter().enumerate() {
        push(&mut json, if i == 0 { r#"{"id":"# } else { r#",{"id":"# }, o.id);
        json.push_str(r#","customer":""#);
        json.push_str(&o.customer);
        push(&mut json, r#"","cents":"#, o.cents);
        json.push('}');
    }
    let mut orders = parse(&(json + "]")).unwrap();
    orders.sort_by_key(|o| o.cents);
    let mut sums = HashMap::new();
    for o in &orders {
        *sums.entry(o.customer.as_str()).or_insert(0) += o.cents;
    }
    output(sums.len().to_string())
}
