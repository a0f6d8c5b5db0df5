// Preloaded into a server, this sends its connections to the ports 1 to 9 to the ports in REDIRECT_PORT_1 to REDIRECT_PORT_9.
// A fixture can thus store the address of another server, although that server has a different port in every run.
#include <errno.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    struct sockaddr_in redirected;
    if (address->sa_family == AF_INET && length >= sizeof redirected) {
        redirected = *(const struct sockaddr_in *)address;
        int port = ntohs(redirected.sin_port);
        if (port >= 1 && port <= 9) {
            char name[] = "REDIRECT_PORT_0";
            name[sizeof name - 2] += port;
            const char *target = getenv(name);
            if (!target) {
                errno = ECONNREFUSED;
                return -1;
            }
            redirected.sin_port = htons(atoi(target));
            return syscall(SYS_connect, socket, &redirected, sizeof redirected);
        }
    }
    return syscall(SYS_connect, socket, address, length);
}
