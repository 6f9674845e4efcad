//! With which error a call ends.

use std::time::Duration;

use super::{Call, Nature};
use crate::client::error::{Error, LastWord, Word, denied};
use crate::client::routes::Routes;
use crate::wire::client::Answer;

impl Call {
    /// The error for an answer from another cluster of the same name. That server has executed this
    /// copy unless it refused it.
    pub(super) fn made_anew(&self, answer: &Answer, server: usize, routes: &Routes) -> Error {
        let refused = matches!(
            answer,
            Answer::NotLeader(_) | Answer::Busy | Answer::Invalid(_) | Answer::Denied(_)
        );
        Error::MadeAnew {
            server: routes.address(server).to_string(),
            maybe_executed: self.doubt || !refused && self.nature != Nature::Harmless,
        }
    }

    /// The error if all servers [deny](denied) the request. A call in doubt keeps retrying.
    pub(super) fn denied(&self, routes: &Routes) -> Option<Error> {
        let words = (!self.doubt).then(|| self.last_words(routes))?;
        denied(&words)
    }

    /// The error of a call that ends without an outcome, at its deadline or earlier. If any copy is
    /// in doubt, the error is `Unknown`, even if the last attempt was certainly not executed.
    pub fn give_up(&self, now: Duration, routes: &Routes) -> Error {
        let asked = self.last_words(routes);
        let waited = now.saturating_sub(self.started);
        if self.doubt {
            Error::Unknown { asked, waited }
        } else if self.no_room && self.last_was_no_space() {
            Error::NoSpace { asked, waited }
        } else if self.no_room {
            Error::Refused { asked, waited }
        } else {
            Error::Unavailable { asked, waited }
        }
    }

    /// Whether the last refusal was for a full disk. The call retries until its deadline, because a
    /// node with space usually takes over within milliseconds.
    fn last_was_no_space(&self) -> bool {
        let last = self.hint.and_then(|server| self.words.get(&server));
        matches!(last, Some(Word::NoSpace(_)))
    }

    /// The last failure at each server that was tried, by server index.
    pub fn last_words(&self, routes: &Routes) -> Vec<LastWord> {
        let word = |(server, word): (&usize, &Word)| LastWord {
            server: routes.address(*server).to_string(),
            word: word.clone(),
        };
        self.words.iter().map(word).collect()
    }
}
