// Reads and replaces the messages of a model request. The name of their field depends on the provider's format.

const FIELDS = ["messages", "input", "contents"];

export function messagesIn(request: any): object[] {
  return request[fieldOf(request)] ?? [];
}

export function withMessages(request: any, messages: object[]): any {
  return messages === messagesIn(request) ? request : { ...request, [fieldOf(request)]: messages };
}

function fieldOf(request: object): string {
  return FIELDS.find((name) => name in request) ?? FIELDS[0];
}
