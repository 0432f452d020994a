"""Two small applications, for gunicorn and for Uvicorn."""

import asyncio

from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from kvasir_client import AsyncClient, Client

client, async_client, api = Client.from_env(), AsyncClient.from_env(), FastAPI()
# With --preload, this opens a connection before the workers are forked.
client.put("sessions", "started", "yes")


def wsgi(environ, start_response):
    key = environ["PATH_INFO"]
    client.put("sessions", key, key, if_absent=True)
    start_response("200 OK", [])
    return [client.get("sessions", key).value]


@api.get("/report")
async def report():
    async def lines():
        async with async_client.lock("locks", "stream", ttl=600) as lock:
            while True:
                yield f"{lock.fence}\n"
                await asyncio.sleep(0.05)

    return StreamingResponse(lines())
