//! Refuses every script, in a build without the feature `lua`.

use std::time::Duration;

use super::{Host, Input, Script, Value};

pub fn compile(script: Script<'_>) -> Result<(), Value> {
    Err(Value::error(format!(
        "ERR cannot run script {}: built without the feature lua",
        script.name
    )))
}

pub fn run(
    script: Script<'_>,
    _: Input<'_>,
    _: Duration,
    _: &mut Host<'_>,
) -> (Result<Value, String>, Duration) {
    (
        Ok(compile(script).err().unwrap_or(Value::Null)),
        Duration::ZERO,
    )
}
