//! Uses every call of Extism's kit for Rust that reaches the host.

use extism_pdk::*;

#[plugin_fn]
pub fn echo(input: Vec<u8>) -> FnResult<Vec<u8>> {
    Ok(input)
}

#[plugin_fn]
pub fn json(input: String) -> FnResult<Json<Vec<json::Value>>> {
    Ok(Json(vec![json::from_str(&input).map_err(|_| Error::msg("no JSON"))?]))
}

#[plugin_fn]
pub fn memory_calls(input: String) -> FnResult<String> {
    let block = ManagedMemory::new(Memory::new(&input)?);
    let offset = block.offset();
    let found = Memory::find(offset).map(|m| m.to_string()).transpose()?;
    let length = memory::internal::memory_length_unsafe(offset);
    drop(block);
    Ok(format!("{found:?} {length} {}", Memory::find(offset).is_some()))
}

#[plugin_fn]
pub fn config(name: String) -> FnResult<String> {
    Ok(format!("{:?}", config::get(name)?))
}

#[plugin_fn]
pub fn vars(input: String) -> FnResult<String> {
    set_var!("a", "old")?;
    var::set("a", input)?;
    var::set("n", -7i64)?;
    let first: Option<String> = var::get("a")?;
    var::remove("a")?;
    Ok(format!("{first:?} {:?} {:?}", var::get::<String>("a")?, var::get::<i64>("n")?))
}

#[plugin_fn]
pub fn many_vars() -> FnResult<String> {
    for _ in 0..5000 {
        var::set("a", vec![0u8; 4096])?;
    }
    Ok(format!("{:?}", var::get_memory("a")?.map(|m| m.len())))
}

#[plugin_fn]
pub fn logs(line: String) -> FnResult<()> {
    debug!("{line}");
    info!("{line}");
    warn!("{line}");
    error!("last");
    Ok(())
}

#[plugin_fn]
pub fn trace() -> FnResult<()> {
    trace!("fine");
    Ok(())
}

#[plugin_fn]
pub fn http(input: String) -> FnResult<String> {
    let (method, body) = input.split_once(' ').unwrap();
    let request = HttpRequest::new("https://127.0.0.1/").with_method(method).with_header("A", "b");
    let response = http::request(&request, Some(body).filter(|b| !b.is_empty()))?;
    Ok(format!("{} {} {:?}", response.status_code(), String::from_utf8(response.body())?, response.header("a")))
}

#[plugin_fn]
pub fn fail(message: String) -> FnResult<()> {
    Err(WithReturnCode::new(Error::msg(message), 1))
}

#[plugin_fn]
pub fn crash() -> FnResult<()> {
    panic!("gave up")
}
