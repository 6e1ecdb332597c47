//! The environment of a new process. It can grow between clone and exec, because the size of an `env-file` is not known
//! before. The memory for that comes from the kernel.

use std::ffi::{CStr, c_char};

use super::child_io::map_zeroed;
use crate::Errno;
use base::text;

/// The environment variables for exec, without duplicate names.
#[derive(Debug)]
pub struct Environment {
    /// The variables from PID 1, with space for a few more. The unused entries are null.
    given: Vec<*const c_char>,
    /// Replaces `given` if more variables are set than it has space for.
    mapped: &'static mut [*const c_char],
    /// The number of variables.
    used: usize,
    /// A hash table from names to variables. Each entry is the index of a variable plus 1; 0 is free. If the table is
    /// empty, all names are compared.
    buckets: &'static mut [u32],
}

/// The result of looking up a name.
enum Lookup {
    /// The index of the variable.
    Found(usize),
    /// A free bucket for the name; 0 if there is no hash table.
    Missing(usize),
}

impl Environment {
    /// Creates the environment with space for `spare` more. `variables` must exist as long as the environment.
    pub(crate) fn new(variables: &[impl AsRef<CStr>], spare: usize) -> Environment {
        let pointers = variables.iter().map(|text| text.as_ref().as_ptr());
        let given = pointers.chain(std::iter::repeat_n(std::ptr::null(), spare + 1)).collect();
        Environment { given, mapped: &mut [], used: variables.len(), buckets: &mut [] }
    }

    /// The list for exec. The pointer changes when [`grow`](Environment::grow) is called.
    pub(crate) fn pointers(&self) -> *const *const c_char {
        self.list().as_ptr()
    }

    /// Makes space for `spare` more variables, and creates the hash table. To be called in the new process.
    pub(crate) fn grow(&mut self, spare: usize) -> Result<(), Errno> {
        let count = self.list().len() + spare;
        let mapped = map_zeroed(count * size_of::<usize>())?.as_mut_ptr().cast::<*const c_char>();
        let buckets = map_zeroed((2 * count).next_power_of_two() * size_of::<u32>())?;

        // SAFETY: the pages belong to us, and are mapped as long as these lists exist. Null pointers and zeros are
        // valid entries.
        let (mapped, buckets) = unsafe {
            let bucket_count = buckets.len() / size_of::<u32>();
            (
                std::slice::from_raw_parts_mut(mapped, count),
                std::slice::from_raw_parts_mut(buckets.as_mut_ptr().cast::<u32>(), bucket_count),
            )
        };

        mapped.iter_mut().zip(self.list()).for_each(|(to, from)| *to = *from);
        self.mapped = mapped;
        self.buckets = buckets;

        for at in 0..self.used {
            let variable_name = self.variable(at).map(name).unwrap_or_default();
            if let Lookup::Missing(free) = self.find(variable_name)
                && let Some(bucket) = self.buckets.get_mut(free)
            {
                *bucket = u32::try_from(at + 1).unwrap_or(0);
            }
        }

        Ok(())
    }

    /// Sets a variable, replacing one with the same name. `assignment` must exist as long as this environment. Returns
    /// `E2BIG` if there is no space.
    pub(crate) fn set(&mut self, assignment: &CStr) -> Result<(), Errno> {
        let (index, free) = match self.find(name(assignment)) {
            Lookup::Found(at) => (at, None),
            Lookup::Missing(free) => (self.used, Some(free)),
        };

        // The last entry stays null, as exec requires.
        if index + 1 >= self.list().len() {
            return Err(Errno::E2BIG);
        }

        if let Some(slot) = self.list_mut().get_mut(index) {
            *slot = assignment.as_ptr();
        }
        if let Some(free) = free {
            self.used += 1;
            if let Some(bucket) = self.buckets.get_mut(free) {
                *bucket = u32::try_from(self.used).unwrap_or(0);
            }
        }
        Ok(())
    }

    /// Looks up the variable with the name `wanted`.
    fn find(&self, wanted: &[u8]) -> Lookup {
        let is_wanted = |at: &usize| self.variable(*at).is_some_and(|variable| name(variable) == wanted);
        let Some(bucket_mask) = self.buckets.len().checked_sub(1) else {
            return (0..self.used).find(is_wanted).map_or(Lookup::Missing(0), Lookup::Found);
        };
        let mut bucket = hash(wanted) & bucket_mask;
        loop {
            match self.buckets.get(bucket).map(|at| *at as usize) {
                None | Some(0) => return Lookup::Missing(bucket),
                Some(at) if is_wanted(&(at - 1)) => return Lookup::Found(at - 1),
                Some(_) => bucket = (bucket + 1) & bucket_mask,
            }
        }
    }

    fn variable(&self, at: usize) -> Option<&CStr> {
        let text = self.list().get(at).filter(|text| at < self.used && !text.is_null())?;
        // SAFETY: the entries in use are C strings that exist longer than this environment, as the callers guarantee.
        Some(unsafe { CStr::from_ptr(*text) })
    }

    fn list(&self) -> &[*const c_char] {
        if self.mapped.is_empty() { &self.given } else { self.mapped }
    }

    fn list_mut(&mut self) -> &mut [*const c_char] {
        if self.mapped.is_empty() { &mut self.given } else { self.mapped }
    }
}

/// Returns the name in `NAME=VALUE`.
fn name(assignment: &CStr) -> &[u8] {
    assignment.to_bytes().split(|byte| *byte == b'=').next().unwrap_or_default()
}

fn hash(name: &[u8]) -> usize {
    let hash = text::hash(name.iter().copied());
    // Only the low bits are used, but the high ones are mixed best.
    (hash ^ hash >> 32) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Errno;

    fn texts(environment: &Environment) -> Vec<String> {
        (0..).map_while(|at| environment.variable(at)).map(|text| text.to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn each_variable_is_there_once_and_the_last_value_counts() {
        let mut environment = Environment::new(&[c"A=1", c"B=1", c"AA"], 1);

        for text in [c"B=2", c"C=3", c"C=4"] {
            environment.set(text).unwrap();
        }
        assert_eq!(texts(&environment), ["A=1", "B=2", "AA", "C=4"]);
        assert_eq!(environment.set(c"D=5"), Err(Errno::E2BIG));

        environment.grow(2).unwrap();
        for text in [c"D=6", c"A=7", c"E=8", c"D=9"] {
            environment.set(text).unwrap();
        }
        assert_eq!(texts(&environment), ["A=7", "B=2", "AA", "C=4", "D=9", "E=8"]);
        assert_eq!(environment.set(c"F=0"), Err(Errno::E2BIG));

        // SAFETY: the list has one entry more than there are variables.
        assert!(unsafe { *environment.pointers().add(6) }.is_null());
    }
}
