// The errors of the client.

/** A failed request. If `mayBeStored` is true, the write may take effect all the same. */
export class KvasirError extends Error {
  constructor(message: string, readonly code?: string, readonly mayBeStored = false) {
    super(message + (mayBeStored ? "; the write may be stored" : ""));
    this.name = new.target.name;
  }
}

/** No node served the request before the deadline, or repeating it would not be safe. */
export class UnavailableError extends KvasirError {}

/** A read, listing or delete reached too few owners, so it is unknown whether a key exists. */
export class NoOwnerError extends UnavailableError {
  constructor(mayBeStored = false, code?: string) {
    super("too few owners responded, so keys may exist: try again when nodes are back", code, mayBeStored);
  }
}

/** `ifMatch` or `ifAbsent` did not hold, or an update lost to others. Nothing was written. */
export class ConditionFailedError extends KvasirError {}

/** The key has several concurrent values, and no merge function was given. */
export class ConflictError extends KvasirError {}

/** The lock was not acquired. */
export class LockError extends KvasirError {}

/** The lock ended before its holder released it. */
export class LockLostError extends LockError {}

/** An error response of the HTTP API. */
export interface Problem {
  code?: string;
  detail?: string;
  hint?: string;
  may_be_stored?: boolean;
}

export const OWNERS_UNREACHABLE = "owners_unreachable";
export const isTransient = (status: number) => [429, 500, 502, 503, 504].includes(status);

export function fromProblem(status: number, problem: Problem, earlierMayBeStored: boolean): KvasirError {
  if (problem.code === OWNERS_UNREACHABLE) return new NoOwnerError(earlierMayBeStored || problem.may_be_stored, problem.code);
  const Kind = status === 412 ? ConditionFailedError : isTransient(status) ? UnavailableError : KvasirError;
  const hint = problem.code === "deadline" ? "Try again, or raise attemptTimeoutMs and timeoutMs" : problem.hint;
  const message = `${problem.code ?? status}: ${[problem.detail, hint].filter(Boolean).join(". ")}`;
  return new Kind(message, problem.code, earlierMayBeStored || problem.may_be_stored);
}
