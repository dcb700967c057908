// Usage: node http-reference.js OPENAPI-FILE OUTPUT-DIRECTORY
// Writes an index, and a page for each operation. Unlike the output of an OpenAPI viewer, these pages have the site's
// theme and are found by its search.
import { readFileSync, writeFileSync } from "node:fs";
import { parse } from "yaml";
import { blocks, code, fence, prose, table } from "./markdown.js";

const [input, output] = process.argv.slice(2);
const api = parse(readFileSync(input, "utf8"));
const number = new Intl.NumberFormat("en").format;

/** Follows a reference, and adds the name of its target as the title. */
function resolve(node) {
  if (!node?.$ref) return node;
  const [, , kind, title] = node.$ref.split("/");
  return { title, ...api.components[kind][title] };
}

const bodyOf = (message) => resolve(resolve(message)?.content?.["application/json"].schema);

/** Returns the name of a type, and adds the objects that it mentions to the map `objects`. */
function typeName(node, objects) {
  const schema = resolve(node);
  if (schema.items) return `array of ${typeName(schema.items, objects)}`;
  if (schema.additionalProperties) return `map of ${typeName(schema.additionalProperties, objects)}`;
  if (!schema.type) throw new Error(`the schema ${JSON.stringify(schema)} has no type: update this generator`);
  if (!schema.properties || !schema.title) return schema.type;
  objects.set(schema.title, schema);
  return `[${schema.title}](#${schema.title.toLowerCase()})`;
}

function describe(schema) {
  const { description, minimum, maximum, pattern } = schema;
  const maxEntries = schema.maxItems ?? schema.maxProperties;
  const literal = (value) => code(JSON.stringify(value));
  const sentences = [
    description && prose(description),
    schema.enum && `One of ${schema.enum.map(literal).join(", ")}.`,
    minimum > 0 && `At least ${number(minimum)}.`,
    maximum < Number.MAX_SAFE_INTEGER && `At most ${number(maximum)}.`,
    maxEntries && `At most ${number(maxEntries)} entries.`,
    pattern && `Matches ${code(pattern)}.`,
  ];
  return sentences.filter(Boolean).join(" ");
}

function fields(schema, objects) {
  if (!schema?.properties) return schema && "The body is an empty object.";
  const rows = Object.entries(schema.properties).map(([name, field]) => [
    code(name) + (schema.required?.includes(name) ? " <small>required</small>" : ""),
    typeName(field, objects),
    describe(resolve(field)),
  ]);
  return [describe(schema), table(["field", "type", "description"], rows)];
}

/** Describes the objects of a map. The loop also visits those that it adds. */
function objectSections(objects) {
  const sections = [];
  for (const [name, schema] of objects) sections.push(`### ${name}`, fields(schema, objects));
  return sections;
}

const parametersAsSchema = (parameters) => ({
  required: parameters.filter((p) => p.required).map((p) => p.name),
  properties: Object.fromEntries(parameters.map((p) => [p.name, { ...resolve(p.schema), ...p }])),
});

function operationPage({ route, operationId, summary, description, parameters, requestBody, responses }) {
  const objects = new Map();
  const { default: failure, ...statuses } = responses;
  return blocks(
    `# ${operationId}`,
    prose(`${summary}. ${description ?? ""}`),
    fence("http", route),
    parameters && ["## Query parameters", fields(parametersAsSchema(parameters), objects)],
    requestBody && ["## Request body", fields(bodyOf(requestBody), objects)],
    "## Response",
    Object.entries(statuses).map(([status, response]) => [
      `**${status}:** ${prose(resolve(response).description)}`,
      fields(bodyOf(response), objects),
    ]),
    failure && "Any other status is an [error](index.md#errors).",
    objects.size > 0 && ["## Objects", objectSections(objects)],
  );
}

const calls = [];
for (const [path, methods] of Object.entries(api.paths)) {
  for (const [method, operation] of Object.entries(methods)) {
    const route = `${method.toUpperCase()} ${path}`;
    const file = `${operation.operationId}.md`;
    writeFileSync(`${output}/${file}`, operationPage({ route, ...operation }));
    calls.push([`[${operation.operationId}](${file})`, code(route), prose(operation.summary)]);
  }
}

const objects = new Map();
const error = api.components.responses.Error;
const index = blocks(
  "# HTTP reference",
  prose(api.info.description),
  'These pages are generated from <a href="openapi.yaml" download>openapi.yaml</a>.',
  ["## Calls", table(["call", "route", "purpose"], calls)],
  ["## Authentication", fence("http", "Authorization: Bearer TOKEN"), describe(api.components.securitySchemes.bearer)],
  ["## Errors", prose(error.description), fields(bodyOf(error), objects), objectSections(objects)],
);
writeFileSync(`${output}/index.md`, index);
