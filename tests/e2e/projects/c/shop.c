#include <netinet/in.h>
#include <stdio.h>
#include <unistd.h>

#include "greeting.h"

int main(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(8080)};
    int server = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(server, (struct sockaddr *)&address, sizeof address) || listen(server, 16)) {
        perror("listen");
        return 1;
    }
    for (;;) {
        FILE *client = fdopen(accept(server, NULL, NULL), "r");
        char line[1024];
        while (fgets(line, sizeof line, client) && line[0] != '\r') {}
        dprintf(fileno(client), "HTTP/1.0 200 OK\r\n\r\n%s\n", greeting());
        fclose(client);
    }
}
