// The validation of arguments.

import { InvalidError } from "./errors.js";

const { inspect } = process.getBuiltinModule("node:util");

/** A description of the valid values, and the test for them. */
export type Rule = [string, (value: any) => boolean];

export const whole = (min: number, max: number): Rule => [
  `a whole number, ${min} to ${max}`,
  (v) => Number.isInteger(v) && v >= min && v <= max,
];
export const atLeast = (min: number): Rule => [`a number, at least ${min}`, (v) => typeof v === "number" && v >= min];
export const oneOf = (...values: string[]): Rule => [`one of ${values.join(", ")}`, (v) => values.includes(v)];
export const boolean: Rule = ["a boolean", (v) => typeof v === "boolean"];
export const string: Rule = [
  "a string without lone surrogates",
  (v) => typeof v === "string" && !/\p{Surrogate}/u.test(v),
];
export const callable: Rule = ["a function", (v) => typeof v === "function"];
/** The rule for the time of a minimum hold or reservation. */
export const minHold = (min: number): Rule => whole(min, 7 * 24 * 3_600_000);

/** Throws InvalidError unless an argument follows a rule, by default that of a string. */
export function check(argument: string, value: unknown, [expected, valid]: Rule = string): void {
  const shown = () => (argument === "token" ? typeof value : inspect(value, { depth: 0 }));
  if (!valid(value)) throw new InvalidError(`${argument} must be ${expected} (is ${shown()})`);
}

export function checkOptions(options: object, rules: Record<string, Rule>): void {
  check("options", options, ["an object", (v) => typeof v === "object" && v !== null]);
  for (const [key, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, key)) check("an option", key, oneOf(...Object.keys(rules)));
    if (value !== undefined) check(key, value, rules[key]);
  }
}
