//! Shell scripts signal only the processes that they started.

use crate::source::{File, Finding};

/// Signals go to process ids that a script knows, never to a name.
pub fn signals(file: &File, findings: &mut Vec<Finding>) {
    if !file.is_shell() {
        return;
    }
    for (number, line) in file.text.lines().enumerate() {
        for command in ["pkill", "killall", "skill", "fuser -k"] {
            let parts: Vec<&str> = line.split(command).collect();
            let alone = parts.windows(2).any(|pair| {
                let word = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
                !pair[0].ends_with(word) && !pair[1].starts_with(word)
            });
            if alone {
                let rule = format!("`{command}` hits what others run; `kill` a known process id");
                findings.push(file.finding(number + 1, rule));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(rule: fn(&File, &mut Vec<Finding>), path: &str, text: &str) -> Vec<usize> {
        let mut findings = Vec::new();
        rule(&File::new(path, text), &mut findings);
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn a_signal_to_a_name_is_found() {
        assert_eq!(judged(signals, "x.sh", "kill 1\npkill kvnode\n$(killall x)\n"), [2, 3]);
        assert_eq!(judged(signals, "x.sh", "kill -9 \"$pid\"; my_pkill\n"), [0; 0]);
    }
}
