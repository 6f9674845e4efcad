//! Refuses every script, in a build without the feature `lua`.

use std::time::Duration;

use super::{Host, Input, Program, Registered, Script, Value};

pub enum Prepared {}

pub fn prepare(program: Program<'_>, _: Duration) -> Result<Prepared, Value> {
    let (Program::Script(script) | Program::Function { library: script, .. }) = program;
    Err(Value::error(format!(
        "ERR cannot run script {}: built without the feature lua",
        script.name
    )))
}

impl Prepared {
    pub fn register(self, _: Script<'_>, _: Duration) -> Result<Vec<Registered>, Value> {
        match self {}
    }

    pub fn run(
        self,
        _: Program<'_>,
        _: Input<'_>,
        _: Duration,
        _: &mut Host<'_>,
    ) -> Result<Value, String> {
        match self {}
    }
}
