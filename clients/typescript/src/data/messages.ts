// Each format has its own name for the messages of a request.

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
